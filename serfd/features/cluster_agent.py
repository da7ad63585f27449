"""`ClusterAgent`: how plugins and programs change the cluster, and use the optional features."""

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any, cast

from twisted.internet.defer import Deferred

from serfd.agent.arguments import checked
from serfd.agent.cluster_view import ClusterView
from serfd.agent.tag_changes import to_set_and_delete
from serfd.client.envelopes import envelope
from serfd.events import Query
from serfd.features.services.drain.order_messages import MaintenanceOrder
from serfd.features.services.withdrawals import Withdrawal
from serfd.features.status.overview.cluster_status import ClusterStatus
from serfd.protocol.serf.keys import INSTALL, LIST, REMOVE, USE, KeyResult
lazy from serfd.features.services.drain.drain_state import DrainState
lazy from serfd.features.services.drain.feature import DrainFeature
lazy from serfd.features.services.feature import ServicesFeature
lazy from serfd.features.services.registry import Registry
lazy from serfd.features.status.feature import StatusFeature


def watched[F: Callable[..., Deferred[Any]]](method: F) -> F:
    """Pass a method's result through `_watch`, by which a plugin's agent reports its failure."""

    @wraps(method)
    def call(agent: ClusterAgent, /, *args: object, **kwargs: object) -> Deferred[Any]:
        return agent._watch(method.__name__, method(agent, *args, **kwargs))

    call.__dict__["is_watched"] = True
    return cast(F, call)


class ClusterAgent(ClusterView):
    """The commands that plugins and programs with Twisted share."""

    @watched
    @checked
    def join(self, addresses: str | Sequence[str], *, replay: bool = False) -> "Deferred[int]":
        """Join a cluster through any of `addresses`; return the number that answered."""
        texts = [addresses] if isinstance(addresses, str) else addresses
        return self._agent.join(texts, replay=replay)

    @watched
    def leave(self) -> "Deferred[None]":
        """Leave the cluster gracefully; the process keeps running."""
        return self._agent.leave()

    @watched
    @checked
    def force_leave(self, name: str, *, prune: bool = False) -> "Deferred[None]":
        """Declare that a failed member has left; with `prune`, forget it."""
        return self._agent.force_leave(name, prune=prune)

    @watched
    @checked
    def update_tags(
        self,
        tags: Mapping[str, str | None],
        *,
        delete: Sequence[str] = (),
        store_first: bool = True,
    ) -> "Deferred[None]":
        """Delete some tags of this node, then set others; fires when that has been gossiped.

        A tag's value is a string, so write a number as `str(load)`. None deletes the tag.

        Without `tags_file`, a restart of serfd undoes this change. With that setting, the tags
        change once they are stored; if that fails, so does the command, and nothing has changed.
        A withdrawal is announced at once, even if the command then fails: a change that sets
        `health` to `critical` or `maint`, or only deletes other tags. `store_first=False` treats
        any change in that way.
        """
        to_set, unset = to_set_and_delete(tags)
        return self._agent.update_tags(to_set, delete=[*delete, *unset], store_first=store_first)

    @property
    def _sender(self) -> str:
        """The name of the plugin that uses this object; empty in an application."""
        return ""

    @watched
    @checked
    def user_event(
        self,
        name: str,
        payload: bytes = b"",
        *,
        coalesce: bool = False,
        nodes: Sequence[str] | None = None,
        tags: Mapping[str, str] | None = None,
    ) -> "Deferred[None]":
        """Send a user event to all nodes, or to these `nodes` with these `tags`; fires once sent.

        If it may `coalesce`, nodes may get only the latest of several events of the same name.
        """
        wire_name = envelope(name, nodes, tags)
        return self._agent.user_event(wire_name, payload, coalesce=coalesce, plugin=self._sender)

    @watched
    @checked
    def respond(self, query: Query, payload: bytes) -> "Deferred[None]":
        """Answer a query, once and before its deadline. A `query` hook may return the answer."""
        return self._agent.respond(query, payload)

    @watched
    @checked
    def install_key(self, key: str) -> "Deferred[KeyResult]":
        """Add a key, in base64, to the keyring of every node.

        This method and the next three fail with CommandError only if the nodes cannot be asked; the
        result shows whether all of them succeeded.
        """
        return self._agent.change_keys(INSTALL, key)

    @watched
    @checked
    def use_key(self, key: str) -> "Deferred[KeyResult]":
        """Let all nodes encrypt with this key, which they must have."""
        return self._agent.change_keys(USE, key)

    @watched
    @checked
    def remove_key(self, key: str) -> "Deferred[KeyResult]":
        """Remove a key, which must not be in use, from the keyring of every node."""
        return self._agent.change_keys(REMOVE, key)

    @watched
    def list_keys(self) -> "Deferred[KeyResult]":
        """Ask all nodes which keys they have."""
        return self._agent.change_keys(LIST)

    @property
    def registry(self) -> "Registry":
        """The `Registry` of this node's service instances, checks and maintenance."""
        return self._services.registry

    @watched
    def cluster_status(self) -> "Deferred[ClusterStatus]":
        """Ask all living members for their problems and maintenance: `serfctl status -all`.

        Each call asks every member twice, so call it only while somebody is looking. Silent
        members delay the result by about a second.
        """
        return self._status.overview.read()

    @watched
    @checked
    def drain(
        self,
        instance: "str | Withdrawal" = "",
        *,
        reason: str = "",
        keep: int = 1,
        force: bool = False,
        until_restart: bool = False,
        timeout: float = 60.0,
        delay: float = 2.0,
        progress: "Callable[[DrainState], object] | None" = None,
        until_gone: bool = False,
        by: str = "",
    ) -> "Deferred[DrainState]":
        """Withdraw an instance or this node; fires `delay` seconds after all readers drop it.

        Fails with LastInstance, and changes nothing, if too few instances would be left. Fails
        with DrainIncomplete after `timeout`. Then maintenance stays on, as it does if the Deferred
        is cancelled. Raises LookupError for an unknown id.

        Args:
            instance: the id of an instance of this node, or the name of a service; empty: the whole
                node, which also hands over the resources that it holds. A `Withdrawal` also names
                its author, and stands for `reason`, `until_restart` and `until_gone`.
            reason: why, for people.
            keep: how many other healthy instances of each service must stay.
            force: ignore `keep`, and do not wait for readers that keep a last instance.
            until_restart: end maintenance when serfd has next started and the checks pass.
            timeout: seconds to wait, without `delay`.
            delay: seconds for requests in flight.
            progress: is called with the state when that has changed, at most every 0.25 s.
            until_gone: end maintenance when the instance goes or is replaced, so that a new
                container of the same name does not inherit it. `instance` must be an id.
            by: who has asked, such as `ada on n1`; `serfctl status` shows it.
        """
        return self._draining.drains.drain(
            instance,
            reason=reason,
            keep=keep,
            force=force,
            until_restart=until_restart,
            until_gone=until_gone,
            by=by,
            timeout=timeout,
            delay=delay,
            progress=progress,
        )

    @watched
    @checked
    def undrain(
        self,
        instance: "str | Withdrawal" = "",
        *,
        healthy_for: float | None = None,
        timeout: float = 60.0,
        delay: float = 0.0,
        progress: "Callable[[DrainState], object] | None" = None,
    ) -> "Deferred[DrainState]":
        """Run the checks afresh, end maintenance when they pass, and wait for the readers.

        If the wait ends early, maintenance still ends as soon as the checks pass. With
        `healthy_for`, they must pass for that many seconds, and if the wait ends before that,
        maintenance stays on. A name ends the withdrawals of all authors. A `Withdrawal` ends only
        itself, and `healthy_for` is then at least 0. The rest is as in `drain`.
        """
        return self._draining.drains.undrain(
            instance, healthy_for=healthy_for, timeout=timeout, delay=delay, progress=progress
        )

    @watched
    @checked
    def change_maintenance(
        self,
        member: str,
        instance: str = "",
        *,
        enable: bool,
        wait: bool = True,
        reason: str = "",
        by: str = "",
        keep: int = 1,
        force: bool = False,
        until_restart: bool = False,
        timeout: float = 60.0,
        delay: float | None = None,
        until_gone: bool = False,
        progress: "Callable[[DrainState], object] | None" = None,
    ) -> "Deferred[DrainState]":
        """Run `drain` on any member, or `undrain` if `enable` is false: `serfctl maint -node`.

        Another member obeys only if it has `remote_maint = true`. Without `wait`, its maintenance
        begins or ends at once, whatever peers and checks say. `by` names who asks, for the member's
        history and for `cluster_status`. `delay` is by default 2 s for a drain and 0 for a return.

        Fails as `drain` and `undrain` do, and with CommandError for any other refusal, also of an
        unknown `instance`. Cancelling ends the member's wait. Raises ValueError if the texts
        together have more than about 900 bytes.
        """
        if delay is None:
            delay = 2.0 if enable else 0.0
        order = MaintenanceOrder(
            enable=enable,
            wait=wait,
            instance=instance,
            reason=reason,
            by=by,
            keep=keep,
            force=force,
            until_restart=until_restart,
            until_gone=until_gone,
            timeout=timeout,
            delay=delay,
        )
        return self._draining.change_maintenance(member, order, progress)

    def _watch[T](self, method: str, result: Deferred[T]) -> Deferred[T]:
        """Return the result of a `watched` method. A program handles failures by itself."""
        return result

    # The features, by name: `Feature.of` would load their code into a plugin's own process.

    @property
    def _services(self) -> "ServicesFeature":
        return cast("ServicesFeature", self._agent.feature("ServicesFeature"))

    @property
    def _draining(self) -> "DrainFeature":
        return cast("DrainFeature", self._agent.feature("DrainFeature"))

    @property
    def _status(self) -> "StatusFeature":
        return cast("StatusFeature", self._agent.feature("StatusFeature"))
