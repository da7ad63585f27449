"""`FullClusterAgent`: the methods of the optional features that plugins and programs share."""

from collections.abc import Callable
from typing import cast

from twisted.internet.defer import Deferred

from serfd.agent.arguments import checks_arguments
from serfd.agent.cluster_view import ClusterAgent
from serfd.features.services.drain.order_messages import MaintenanceOrder
from serfd.features.services.withdrawals import Withdrawal
from serfd.features.status.overview.cluster_status import ClusterStatus
lazy from serfd.features.services.drain.drain_state import DrainState
lazy from serfd.features.services.drain.feature import DrainFeature
lazy from serfd.features.services.feature import ServicesFeature
lazy from serfd.features.services.registry import Registry
lazy from serfd.features.status.feature import StatusFeature


@checks_arguments
class FullClusterAgent(ClusterAgent):
    """Adds this node's services, drains and the cluster's status."""

    @property
    def registry(self) -> "Registry":
        """The `Registry` of this node's service instances, checks and maintenance."""
        return self._services.registry

    def cluster_status(self) -> "Deferred[ClusterStatus]":
        """Ask all living members for their problems and maintenance: `serfctl status -all`.

        Each call asks every member twice, so call it only while somebody is looking. Silent
        members delay the result by about a second.
        """
        return self._status.overview.read()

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
