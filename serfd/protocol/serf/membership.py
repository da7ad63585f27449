"""Members as Serf sees them: intents, membership events, pruning and reaping (spec/serf 6)."""

from collections.abc import Hashable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Protocol

from serfd.config.settings import Config
from serfd.events import Member, MemberEvent, MemberEventKind, Status, ip_text
from serfd.protocol.context import Context
from serfd.protocol.effects import Emit
from serfd.protocol.gossip.outbox import Outbox, OutboxTopic
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.serf.coalesce import MemberCoalescer
from serfd.protocol.serf.lamport import LamportClock
from serfd.protocol.serf.members import INTENTS_MAX, MemberRecord, Members
from serfd.protocol.wire.serf_messages import JoinIntent, LeaveIntent, encode

REAP_INTERVAL = 15.0
FLAP_TIME = 60.0
"""Seconds within which a failed member that comes back counts as flapping (spec/serf 6)."""


class MembershipListener(Protocol):
    """Is notified of changes, besides the node's owner."""

    @property
    def is_leaving_or_left(self) -> bool:
        """Whether this node is leaving or has left."""

    def member_is_back(self, record: MemberRecord) -> None:
        """A member joined or came back."""

    def member_is_gone(self, record: MemberRecord, kind: MemberEventKind) -> None:
        """A member failed or left."""

    def member_settled(self, name: str) -> None:
        """A member left or was forced to leave, so it is no longer looked for."""

    def member_forgotten(self, record: MemberRecord) -> None:
        """A member is no longer listed."""

    def member_pruned(self, name: str) -> None:
        """The member that was just forgotten was removed by `force-leave -prune`."""


@dataclass(eq=False, repr=False)
class Membership:
    """Carries out what `Members` decides about rumours and intents."""

    context: Context
    config: Config
    members: Members
    outbox: Outbox
    _: KW_ONLY
    own_name: str
    listener: MembershipListener
    prune_wait: float
    """Seconds that a member which seems alive has to refute being pruned."""

    def __post_init__(self) -> None:
        self._coalescer = MemberCoalescer(self.config.coalesce_period, self.config.quiescent_period)
        self.clock = LamportClock()
        self.context.sizes.add("remembered intents", self.members.early_intents, INTENTS_MAX)

    @property
    def is_coalescing(self) -> bool:
        """Whether membership events are held back in order to coalesce them."""
        return self._coalescer.window.due is not None

    # What gossip reports.

    def joined(self, peers: Sequence[Peer], *, is_news: bool) -> None:
        """Members are alive; without `is_news`, since before this node met the cluster."""
        members = self.members
        now = self.context.now
        self.context.metrics.count("serf.member.join", len(peers))
        records: list[MemberRecord] = []
        for peer in peers:
            failed = members.failed.get(peer.name)
            if failed is not None and now - failed.left_at < FLAP_TIME:
                self.context.metrics.count("serf.member.flap")
            record = members.joined(peer, is_news=is_news)
            record.joined_at = now
            while (surplus := members.surplus()) is not None:
                self._report_joins(records)  # They have happened before this member is reaped.
                records.clear()
                self._erase(surplus, "EventMemberReap")
            records.append(record)
        self._report_joins(records)

    def updated(self, record: MemberRecord, before: Member) -> None:
        """A member's tags or address changed; `before` is how it was."""
        self.members.updated(record.peer.name)
        self.context.metrics.count("serf.member.update")
        self.context.log.member("update", "EventMemberUpdate: %s", record.peer.name)
        self.emit(MemberEventKind.UPDATE, record, before)

    def gone(self, peer: Peer) -> None:
        """A member failed or left."""
        change = self.members.gone(peer, self.context.now)
        if change is None:
            return
        record, kind = change
        if kind is MemberEventKind.LEAVE:
            what = "EventMemberLeave"
            metric = "serf.member.left"
        else:
            what = "EventMemberFailed"
            metric = "serf.member.failed"
        self.context.metrics.count(metric)
        self.context.log.member(what, "%s: %s %s", what, peer.name, ip_text(record.peer.addr))
        self.emit(kind, record)
        self.listener.member_is_gone(record, kind)

    # Intents.

    def leave_intent(self, intent: LeaveIntent) -> bool:
        """A member announced its leave, or is forced to leave. Return whether this is new."""
        self.clock.observe(intent.ltime)
        decision = self.members.leave_intent(
            intent.node,
            intent.ltime,
            self.context.now,
            own_leave=self.listener.is_leaving_or_left,
        )
        if decision.refute:
            self.context.log.debug("Refuting an older leave intent")
            self.send_join_intent()
        record = self.members.get(intent.node)
        # The search ends for a member that is not listed, which may be known from before a restart,
        # and for a failed one that has now left.
        if decision.spread and (record is None or decision.event is not None):
            self.listener.member_settled(intent.node)
        if record is not None:
            if decision.event is not None:
                ip = ip_text(record.peer.addr)
                self.context.log.member(
                    "forced", "EventMemberLeave (forced): %s %s", intent.node, ip
                )
                self.emit(decision.event, record)
            if decision.spread and intent.prune and intent.node != self.own_name:
                self._prune(record, intent.ltime)
        return decision.spread

    def join_intent(self, intent: JoinIntent) -> bool:
        """A member announced that it joined. Return whether this is new."""
        self.clock.observe(intent.ltime)
        return self.members.join_intent(intent.node, intent.ltime, self.context.now).spread

    def send_join_intent(self) -> None:
        """Announce that this node has joined, unless it is leaving."""
        if self.listener.is_leaving_or_left:
            return
        intent = JoinIntent(self.clock.time, self.own_name)
        self.join_intent(intent)
        self.outbox.add(OutboxTopic.INTENT, encode(intent))

    def refute_leave(self, ltime: int) -> None:
        """Announce this node, unless it has done so since the leave that a peer remembers of it."""
        record = self.members.get(self.own_name)
        if record is not None and record.status_ltime < ltime:
            self.clock.observe(ltime - 1)
            self.send_join_intent()

    def send_leave_intent(self, name: str, *, prune: bool, handle: Hashable, is_sent: bool) -> None:
        """Announce that a member leaves; `is_sent`: another member is there to hear it."""
        intent = LeaveIntent(self.clock.time, name, prune=prune)
        self.clock.increment()
        self.leave_intent(intent)
        self.outbox.await_broadcast(handle)
        if is_sent:
            self.outbox.add(OutboxTopic.INTENT, encode(intent), handle)

    # Forgetting.

    def _prune_due(self, name: str, ltime: int) -> None:
        """Forget a member that was to be pruned, unless it is back or has a later intent."""
        record = self.members.get(name)
        if record and record.status is not Status.ALIVE and record.status_ltime == ltime:
            self._erase_pruned(record)

    def reap(self) -> list[MemberRecord]:
        """Forget members that failed or left long ago, and return them."""
        reaped = self.members.reap(
            self.context.now,
            failed_after=self.config.reconnect_timeout,
            left_after=self.config.tombstone_timeout,
        )
        for record in reaped:
            self._forgotten(record, "EventMemberReap")
        return reaped

    def _emit_coalesced(self) -> None:
        self.context.effects.extend(map(Emit, self._coalescer.flush()))

    def _prune(self, record: MemberRecord, ltime: int) -> None:
        """Forget a member; one that still seems alive may refute first (spec/serf 6.4)."""
        # The intent has made a living member LEAVING. One that had failed or left goes at once.
        if record.status is Status.LEAVING:
            self.context.call_later(self.prune_wait, self._prune_due, record.peer.name, ltime)
        else:
            self._erase_pruned(record)

    def _erase_pruned(self, record: MemberRecord) -> None:
        self._erase(record, "EventMemberReap (forced)")
        self.listener.member_pruned(record.peer.name)

    def _erase(self, record: MemberRecord, what: str) -> None:
        self.members.erase(record)
        self._forgotten(record, what)

    def _forgotten(self, record: MemberRecord, what: str) -> None:
        self.listener.member_forgotten(record)
        self.context.log.member(what, "%s: %s", what, record.peer.name)
        self.emit(MemberEventKind.REAP, record)

    def _report_joins(self, records: Sequence[MemberRecord]) -> None:
        """Tell the listener, the log and the owner that these members have joined.

        Each step is taken for all members in turn: code that has just run is in the CPU's caches.
        """
        if not records:
            return
        for record in records:
            self.listener.member_is_back(record)
        for record in records:
            peer = record.peer
            self.context.log.member("join", "EventMemberJoin: %s %s", peer.name, ip_text(peer.addr))
        self._emit_event(
            MemberEvent(MemberEventKind.JOIN, tuple(map(MemberRecord.snapshot, records)))
        )

    def emit(self, kind: MemberEventKind, record: MemberRecord, old: Member | None = None) -> None:
        """Emit an event about one member; `old`: how it was before an update."""
        self._emit_event(MemberEvent(kind, (record.snapshot(),), () if old is None else (old,)))

    def _emit_event(self, event: MemberEvent) -> None:
        """Emit a change; what happens to many members in one moment becomes one event."""
        kind = event.kind
        if self._coalescer.take(event, self.context.now):
            due = self._coalescer.window.due
            assert due is not None
            self.context.timers.call_at(due, self._emit_coalesced)
            return
        effects = self.context.effects
        last = effects[-1] if effects else None
        if type(last) is Emit and type(last.event) is MemberEvent and last.event.kind is kind:
            effects[-1] = Emit(last.event.with_more(event))
        else:
            effects.append(Emit(event))
