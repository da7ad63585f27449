"""`Node`: the whole protocol of one node behind a few inputs.

It has no clock, socket or randomness of its own: inputs come in with the time, and what the node
wants done goes out as effects (see `serfd.protocol.effects`). The work is done by the components in
`layer`.
"""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from random import Random
from typing import Any

from serfd.base.errors import CommandError
from serfd.base.metrics import Metrics
from serfd.config.settings import Config
from serfd.events import Query, QueryDone, Status
from serfd.protocol.context import Context
from serfd.protocol.effects import Address, Command, Effect, NonceSource, Notify, StreamId
from serfd.protocol.serf.joins import Joined
from serfd.protocol.serf.keys import KeyResult
from serfd.protocol.serf.leaving import Stage
from serfd.protocol.serf.membership import REAP_INTERVAL
from serfd.protocol.serf.node_view import NodeView
from serfd.protocol.serf.query_sender import UserAsker
from serfd.protocol.serf.query_values import QueryParams, check_name
from serfd.protocol.serf.serf_layer import SerfLayer
from serfd.protocol.serf.stats import Stats
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.swim_messages import name_fault


class Node(NodeView):
    """One Serf node: the Serf layer, `SerfLayer`, on the gossip layer, `Memberlist`."""

    def __init__(
        self,
        config: Config,
        *,
        name: str,
        addr: bytes,
        port: int,
        keyring: Keyring,
        now: float,
        rng: Random,
        nonce: NonceSource,
        tags: Mapping[str, str] | None = None,
        remembered: Sequence[str] | None = None,
        metrics: Metrics | None = None,
        epoch: float = 0.0,
        log_suffix: str = "",
    ) -> None:
        """`addr`: the advertised IP address in 4 or 16 bytes; `port`: its port.

        `tags` replace the tags of the configuration if given. `remembered`: the lines of the
        snapshot file, None if the node keeps no snapshot. `epoch`: see `Context`. Raises
        CommandError if the name or the tags are too long to be announced.
        """
        if (fault := name_fault(name)) is not None:
            raise CommandError(f"This node cannot be announced: {fault}")
        self.metrics = Metrics() if metrics is None else metrics
        self._context = context = Context(
            now=now,
            epoch=epoch,
            rng=rng,
            nonce=nonce,
            metrics=self.metrics,
            log=logging.getLogger("serfd.serf" + log_suffix),
        )
        self._effects = context.effects
        self._timers = context.timers
        self.layer = self._layer = layer = SerfLayer(
            context,
            config,
            name=name,
            addr=addr,
            port=port,
            keyring=keyring,
            tags=config.tags if tags is None else tags,
            remembered=remembered,
            log_suffix=log_suffix,
        )
        self._gossip_context = layer.gossip_context
        self.memberlist = layer.memberlist
        self._members = layer.members
        self._stats = Stats(context, layer)
        self._notify_changed: Callable[[], None] | None = None
        self.notify_missing: Callable[[], None] | None = None
        """Is called, by a `Notify`, after each change of the missing members or of the trust."""
        self._notified_missing_version = 0
        context.call_later(REAP_INTERVAL, self._reap)

    # Inputs. `now` is monotonic seconds.

    def clock_read(self, now: float, date: float) -> None:
        """The wall clock shows `date`, in seconds since 1970. Only `Member.since` depends on it."""
        self._context.epoch = self._gossip_context.epoch = date - now

    def packet_received(self, now: float, data: bytes, source: Address) -> None:
        """A datagram arrived. Whatever a peer sends, this does not raise."""
        self._set_time(now)
        self.memberlist.packet_received(data, source)

    def packet_unsent(self, now: float, to: Address) -> None:
        """The operating system refused to send a datagram to this address."""
        self._set_time(now)
        self.memberlist.prober.unsent(to)

    def stream_opened(self, now: float, peer: Address) -> StreamId:
        """A peer connected. Return the number that identifies the stream from now on."""
        self._set_time(now)
        return self.memberlist.stream_opened(peer)

    def stream_received(self, now: float, stream: StreamId, data: bytes) -> None:
        self._set_time(now)
        self.memberlist.exchanges.received(stream, data)

    def stream_closed(self, now: float, stream: StreamId, error: str | None) -> None:
        """A stream ended or could not be opened; `error` says why."""
        self._set_time(now)
        self.memberlist.exchanges.closed(stream, error)

    def stopping(self, now: float) -> None:
        """The process is about to end on purpose."""
        self._set_time(now)
        self.memberlist.heartbeats.stop()
        # The messages of leases that were held back to share a packet are sent now.
        self.memberlist.votes.send_bundles()

    def wake(self, now: float) -> None:
        """Time passed."""
        self._set_time(now)
        self.memberlist.wake()
        self._timers.call_due(now)

    # Commands of the node's owner. Each returns a handle; `Finish` brings the result.

    def call(self, now: float, method: Callable[[], None]) -> Command[None]:
        """Run a component's method as an input. It ends at once, and may raise CommandError."""
        self._set_time(now)
        command: Command[None] = Command("call")
        result = None
        try:
            method()
        except CommandError as error:
            result = error
        self._context.finish(command, result)
        return command

    def join(
        self, now: float, addresses: Sequence[Address], *, replay: bool = False
    ) -> Command[Joined]:
        """Exchange state with each address. With `replay`, recent user events are emitted."""
        self._set_time(now)
        return self.layer.joins.start(addresses, replay=replay)

    def move(self, now: float, addr: bytes) -> Command[None]:
        """Advertise another IP address, because the old one no longer leads to this node."""
        self._set_time(now)
        command: Command[None] = Command("move")
        if self.stage is Stage.ALIVE:
            self.memberlist.move(addr)
        self._context.finish(command, None)
        return command

    def leave(self, now: float) -> Command[None]:
        """Leave the cluster, and give other members time to pass that on (spec/serf 6.3)."""
        layer = self.layer
        self._set_time(now)
        command: Command[None] = Command("leave")
        if self.stage is Stage.ALIVE:
            layer.search.stop()
            self._timers.cancel_call(layer.rejoin_next)
            if layer.snapshot is not None:
                layer.snapshot.left()
            layer.leaving.start(command)
        elif self.stage is Stage.LEAVING:
            self._context.finish(command, CommandError("Leave already in progress"))
        else:
            self._context.finish(command, None)
        return command

    def force_leave(self, now: float, name: str, *, prune: bool = False) -> Command[None]:
        """Declare that a failed member has left; with `prune`, also forget it (spec/serf 6.4)."""
        self._set_time(now)
        command: Command[None] = Command(f"force-leave {name}")
        self.layer.finish_after_broadcast(command, error="timed out broadcasting node removal")
        has_others = self.memberlist.table.anyone_else
        self.layer.missing.force_leave(name, prune=prune)
        self.layer.membership.send_leave_intent(
            name, prune=prune, handle=command, is_sent=has_others
        )
        return command

    def update_tags(
        self, now: float, tags: Mapping[str, str], *, delete: Sequence[str] = ()
    ) -> Command[None]:
        """Delete tags, then set others, and announce the change."""
        self._set_time(now)
        command: Command[None] = Command("tags")
        try:
            self.layer.tags.replace(self.tags_after(tags, delete=delete))
        except CommandError as error:
            self._context.finish(command, error)
            return command
        self.layer.finish_after_broadcast(command, error="timeout waiting for update broadcast")
        self.memberlist.update_meta(command)
        return command

    def user_event(
        self,
        now: float,
        name: str,
        payload: bytes,
        *,
        coalesce: bool = True,
        sent: Callable[[int], None] | None = None,
    ) -> Command[None]:
        """Send a user event to all members; the command finishes when it is in the outbox.

        With `coalesce`, a later event of the same name may replace it. `sent` gets the event's
        Lamport time, by a `Notify`.
        """
        self._set_time(now)
        return self.layer.event_sender.send(name, payload, coalesce=coalesce, sent=sent)

    def query(
        self, now: float, name: str, payload: bytes, params: QueryParams
    ) -> Command[QueryDone]:
        """Ask all members. `Answer` brings each answer, `Finish` the outcome."""
        self._set_time(now)
        command: Command[QueryDone] = Command(f"query {name}")
        try:
            check_name(name, payload)
            self.layer.query_sender.ask(name, payload, params, UserAsker(self._effects, command))
        except CommandError as error:
            self._context.finish(command, error)
        return command

    def forget(self, now: float, command: Command[Any]) -> bool:
        """Discard the command's result: a query ends, any other command runs to completion.

        Return whether a query has ended; then there is no `Finish`.
        """
        self._set_time(now)
        return self.layer.query_sender.forget(command)

    def respond(self, now: float, query: Query, payload: bytes) -> Command[None]:
        """Answer a query, once and before its deadline."""
        self._set_time(now)
        command: Command[None] = Command(f"respond to {query.name}")
        result = None
        try:
            self.layer.query_receiver.respond(query, payload)
        except CommandError as error:
            # Serf's wording, a misnomer that its clients know (spec/serf 11.5).
            result = type(error)(f"failed to respond to key query: {error}")
        self._context.finish(command, result)
        return command

    def change_keys(self, now: float, query: str, key: str = "") -> Command[KeyResult]:
        """Ask all members to install, use, remove or list keys; `query` is one of `KEY_QUERIES`.

        `key` is base64. Changes are made one after the other.
        """
        self._set_time(now)
        return self.layer.keyring_queries.change(query, key)

    def keyring_saved(self, now: float, error: str | None) -> None:
        """The oldest unfinished `SaveKeyring` was carried out; `error`: why it failed, or None."""
        self._set_time(now)
        self.layer.keyring_queries.saved(error)

    # Outputs.

    def take_effects(self) -> list[Effect]:
        """Return the effects to carry out now, in order."""
        layer = self.layer
        effects = self._effects.copy()
        self._effects.clear()
        has_other_trust = layer.trust_rule.take_change()
        if (has_other_trust or self._members.changed) and self._notify_changed is not None:
            effects.append(Notify(self._notify_changed))
        if has_other_trust or layer.missing.version != self._notified_missing_version:
            self._notified_missing_version = layer.missing.version
            if self.notify_missing is not None:
                effects.append(Notify(self.notify_missing))
        if layer.snapshot is not None:
            write = layer.snapshot.note(
                member=layer.membership.clock.time,
                event=layer.event_receiver.emitted_before,
                query=layer.query_receiver.clock.time,
                incarnation=self.memberlist.local.incarnation,
            )
            # The write comes first, so that an event is not emitted again after a restart.
            if write is not None:
                effects.insert(0, write)
        return effects

    def next_wakeup(self) -> float | None:
        """When `wake` must be called next; monotonic seconds, None for never."""
        gossip = self.memberlist.next_wakeup()
        own = self._timers.earliest
        if gossip is None or own is None:
            return own if gossip is None else gossip
        return gossip if gossip < own else own

    # State, beside that of `NodeView`.

    @property
    def stage(self) -> Stage:
        """Whether this node is in the cluster, leaving it, or has left."""
        return self.layer.leaving.stage

    @property
    def is_leaving_or_left(self) -> bool:
        return self.layer.is_leaving_or_left

    def tags_after(self, tags: Mapping[str, str], *, delete: Sequence[str] = ()) -> dict[str, str]:
        """Return the tags after such an `update_tags`. Raises CommandError if they are too long."""
        return self.layer.tags.changed(tags, delete=delete)

    def take_changed(self, notify: Callable[[], None]) -> Iterable[str]:
        """Return the members changed since the last call; a `Notify` announces the next change."""
        changed, self._members.changed = self._members.changed, {}
        self._notify_changed = notify
        return changed or ()

    @property
    def member_count(self) -> int:
        """The number of members in any status."""
        return len(self._members)

    @property
    def is_coalescing(self) -> bool:
        """Whether events are held back in order to coalesce them."""
        return self.layer.membership.is_coalescing or self.layer.event_receiver.is_coalescing

    def sizes(self) -> dict[str, tuple[int, int]]:
        """How many of each thing this node holds, and how many it may hold."""
        return self.memberlist.sizes()

    def stats(self) -> dict[str, str]:
        """Return figures under Serf's names, and some more (spec/serf 17)."""
        return self._stats.report()

    def _set_time(self, now: float) -> None:
        self._context.now = self._gossip_context.now = now

    def _reap(self) -> None:
        """Forget members that are gone for long; look for those that failed."""
        self._context.call_later(REAP_INTERVAL, self._reap)
        self._stats.measure()
        self._members.expire_leave_intents(self._context.now)
        self.layer.missing.reap()
        # A failed member may only be cut off, so the search for it goes on after it is forgotten.
        for record in self.layer.membership.reap():
            if record.status is Status.FAILED:
                self.layer.search.seek(record.peer.name, record.peer.address)
