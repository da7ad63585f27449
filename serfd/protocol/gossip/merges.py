"""Merging peers' states, slice by slice, so that a large cluster does not stall the reactor.

If the two nodes disagree on whether a member has ended, a dispute decides. A merge is finished when
the members that it would revive have answered or stayed silent.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import KW_ONLY, dataclass

from serfd.base.limits import HostShares
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.gossip.contact import Contact
from serfd.protocol.gossip.delegate import Delegate
from serfd.protocol.gossip.disputes import Dispute
from serfd.protocol.gossip.exchange import Exchange, Inbound, PushPull
from serfd.protocol.gossip.exchanges import Exchanges
from serfd.protocol.gossip.incarnations import LEAP_MAX
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.outbox import Outbox
from serfd.protocol.gossip.peer import Peer, State, versions_misfit
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.gossip.rumours import NAME_LOGGED_MAX, Rumours
from serfd.protocol.gossip.state_requests import StateRequests
from serfd.protocol.gossip.stream_limits import HeldBytes
from serfd.protocol.timers import SLICE_GAP
from serfd.protocol.wire.swim_messages import Alive, Dead, NodeState, Suspect

SLICE = 500
"""Member states merged in one slice."""
STEP = 50
"""Of these, the ones merged together, between two checks of how much they have changed."""
SLICE_CHANGES = 400
"""A slice ends early after this many changes of the table (5 ms). A new member makes three."""
MERGES_MAX = 64
"""States waiting to be merged; further ones are dropped, and the next exchange brings them
again."""
MERGES_SHARE = 48
"""Of these, the ones that one host may bring."""
MISFITS_MAX = 16
"""Different incompatible versions in a state after which no compatible member is looked for. Each
costs time, and an honest cluster has a few versions at most."""
UNDERSTOOD_INTERVALS = 10
"""Probe intervals without an ack after which no member seems to be able to decrypt this node's
packets."""
NEW_MEMBERS_MANY = 3
"""New members in one exchange after which there is another exchange: two clusters have met."""
GROWTH_SHARE = 1 / 3
"""Share of members that are new since the last exchange, after which there is another one."""
GOSSIP_RATIO = 64
"""The new members in a state are not gossiped if it has over this many times as many living members
as this node knew. Nearly all of that gossip would go to nodes that know those members already."""


class Growth:
    """Decides whether enough members are new that some may not know of each other.

    The smaller the cluster still is, the less often a rumour about a member is sent, and members
    that joined a moment earlier rely on that rumour.
    """

    __slots__ = ("_present_when_asked",)

    def __init__(self) -> None:
        self._present_when_asked = 1

    def calls_for_another(self, merge: Merge, present: int) -> bool:
        """Whether to exchange state once more; `present`: how many members are present now."""
        grown_since_asked = 0
        if merge.asked:
            grown_since_asked = present - self._present_when_asked
            self._present_when_asked = present
        return (
            merge.request.join is not None
            or present - merge.present >= NEW_MEMBERS_MANY
            or grown_since_asked >= max(NEW_MEMBERS_MANY, present * GROWTH_SHARE)
        )


class Merge:
    """A peer's full state that is being merged."""

    __slots__ = (
        "_states", "asked", "disputes", "held", "is_gossiped", "is_news", "peer", "present",
        "present_there", "request", "steps", "user_state", "with_join",
    )  # fmt: skip

    def __init__(
        self,
        exchange: Exchange,
        user_state: bytes,
        *,
        is_news: bool,
        present: int,
        is_gossiped: bool = True,
    ) -> None:
        """Without `is_news`, the new members were present before this node met the cluster.

        `present`: how many members were present before. `is_gossiped`: whether this node passes
        such news on to other members.
        """
        self.present = present
        self.held = exchange.held
        assert exchange.head is not None
        purpose = exchange.purpose
        self.peer = exchange.peer
        self.asked = isinstance(purpose, PushPull)
        """Whether this node asked for the state, rather than the peer pushing it."""
        self.request = purpose if isinstance(purpose, PushPull) else PushPull(join=None)
        """An empty one if the peer has pushed the state."""
        self.with_join = exchange.head.join
        # In reverse, so that merged states are freed.
        self._states = exchange.states[::-1]
        self.user_state = user_state
        self.steps: Iterator[None]
        """Each step merges a slice; `Merges.add` sets this."""
        self.is_news = is_news
        self.is_gossiped = is_gossiped
        self.present_there: list[str] = []
        """The members that the peer lists as alive, and the known ones that it suspects. A set
        would take 50 bytes each."""
        self.disputes: list[Dispute] = []
        """About the members that the state would revive; the merge ends when they are decided."""

    @property
    def is_over(self) -> bool:
        """Every member's state was taken."""
        return not self._states

    def take(self, count: int) -> list[NodeState]:
        """Take the next states, at most `count`."""
        taken = self._states[: -count - 1 : -1]
        del self._states[-count:]
        return taken


@dataclass(eq=False, repr=False)
class Merges:
    """The states that wait to be merged, and the one that is being merged."""

    context: Context
    config: GossipConfig
    table: MemberTable
    _: KW_ONLY
    rumours: Rumours
    prober: Prober
    contact: Contact
    outbox: Outbox
    exchanges: Exchanges
    requests: StateRequests
    held_bytes: HeldBytes
    delegate: Delegate

    def __post_init__(self) -> None:
        self._waiting: list[Merge] = []
        self._disputed: list[Merge] = []
        """The states that are merged, except for members that have to answer first."""
        self.context.sizes.add(
            "states to merge", lambda: len(self._waiting) + len(self._disputed), MERGES_MAX
        )
        self._shares = HostShares(MERGES_MAX, MERGES_SHARE)
        self._growth = Growth()
        self.notify_merged: Callable[[], None] | None = None
        """Is called, by a `Notify`, when a state is merged completely."""

    def refusal(self, exchange: Exchange) -> str | None:
        """Why a peer's state cannot be merged; None if it can."""
        fault = self._incompatibility(exchange.states)
        if fault is None:
            refusal = self._shares.refusal(exchange.peer.host)
            fault = refusal and f"states that wait to be merged: {refusal}"
        return fault

    def add(self, exchange: Exchange, user_state: bytes) -> None:
        """Merge the state that an exchange has brought; its bytes count as held until then."""
        self.held_bytes.change(exchange.peer.host, exchange.held)
        self._shares.take(exchange.peer.host)
        # If this node is alone and has asked, the peer's cluster knows the new members, and there
        # is nobody else to inform. Otherwise two clusters may be meeting.
        is_news = self.table.anyone_else or isinstance(exchange.purpose, Inbound)
        # The members of a far larger cluster are not gossiped (see `GOSSIP_RATIO`). Then only
        # regular exchanges tell this node's old members of them, so those must be switched on.
        has_exchanges = self.config.push_pull_interval > 0
        is_gossiped = not (has_exchanges and self._is_far_larger(exchange.states))
        # A lone node joins through two seeds. When the second answer arrives, half of the first is
        # merged, so the node no longer looks alone. Yet the second is no more news than the first.
        if not is_gossiped and not all(merge.is_news for merge in self._waiting):
            is_news = False
        present = self.table.present
        merge = Merge(
            exchange, user_state, is_news=is_news, present=present, is_gossiped=is_gossiped
        )
        merge.steps = self._merge_in_slices(merge)
        self._waiting.append(merge)
        if len(self._waiting) == 1:  # Otherwise a merge is in progress already.
            self._merge_next()

    def _is_far_larger(self, states: Iterable[NodeState]) -> bool:
        """Whether a state's cluster dwarfs the one that this node knew before the open merges."""
        known = min((merge.present for merge in self._waiting), default=self.table.present)
        living = sum(state.state == State.ALIVE for state in states)
        return living > GOSSIP_RATIO * known

    def _merge_next(self) -> None:
        """Merge one slice of the next state."""
        # The merge is not in the list during its step: if that raises, the others continue.
        merge = self._waiting.pop(0)
        self._shares.give_back(merge.peer.host)
        self.held_bytes.change(merge.peer.host, -merge.held)
        if self._waiting:
            self.context.call_later(SLICE_GAP, self._merge_next)
        # Each step yields None, so the end needs a marker of its own.
        if next(merge.steps, _OVER) is not _OVER:
            # Behind the others, so that a long one does not hold them up.
            self._waiting.append(merge)
            self._shares.take(merge.peer.host)
            self.held_bytes.change(merge.peer.host, merge.held)
            self.context.call_later(SLICE_GAP, self._merge_next)
            return
        self.outbox.schedule()
        self._disputed.append(merge)
        self._shares.take(merge.peer.host)
        self.finish_decided()

    def finish_decided(self) -> None:
        """Finish each merge whose disputes are all decided.

        Until then the list of members is incomplete, so no join ends, and trust does not return.
        """
        for merge in list(self._disputed):
            # One open dispute is enough to keep waiting, so those before it need no look yet.
            while merge.disputes and merge.disputes[-1].is_over:
                merge.disputes.pop()
            if not merge.disputes:
                self._disputed.remove(merge)
                self._shares.give_back(merge.peer.host)
                self._finish(merge)

    def _finish(self, merge: Merge) -> None:
        """Act on a complete merge: note it, ask for another state if needed, continue a join."""
        if self._is_from_another_node(merge):
            self.contact.state_merged(asked=merge.asked)
        self.context.notify(self.notify_merged)
        # The newcomer, on either side, has missed the gossip about open name conflicts.
        if merge.with_join:
            self.rumours.conflicts.gossip_open_conflicts()
        if self._growth.calls_for_another(merge, self.table.present):
            self.requests.ask_any_soon()
        # A peer that lacks the primary key may be the exception, so it is reported only if no probe
        # was answered for a while.
        understood_until = self.prober.acked_at + UNDERSTOOD_INTERVALS * self.config.probe_interval
        if merge.request.other_key is not None and self.context.now > understood_until:
            self.delegate.other_key_understood(merge.request.other_key)
        if merge.request.join is not None:
            merge.request.join.answered()
            self.exchanges.join_next(merge.request.join)

    def _is_from_another_node(self, merge: Merge) -> bool:
        """Whether a merged state is certainly another node's: a node may join itself."""
        table = self.table
        asked_another = merge.asked and merge.peer != table.local.address and table.anyone_else
        # A state that has added a member cannot be this node's own, whoever has sent it.
        return asked_another or table.present > merge.present

    def _merge_in_slices(self, merge: Merge) -> Iterator[None]:
        """Merge a peer's members, and then the part of the layer above."""
        while True:
            version_max = self.table.version + SLICE_CHANGES
            for _ in range(0, SLICE, STEP):
                self._merge_states(merge.take(STEP), merge)
                if merge.is_over:
                    yield from self._merge_upper_layer(merge)
                    return
                if self.table.version >= version_max:
                    break
            yield

    def _merge_upper_layer(self, merge: Merge) -> Iterator[None]:
        """Merge the layer above's part, and then ask the members that the peer knows to be gone."""
        if not merge.user_state:
            return
        listing = yield from self.delegate.merge_remote_state(
            merge.user_state, merge.peer, join=merge.with_join, asked=merge.asked
        )
        table = self.table
        was_away = self.contact.standing.was_away
        reaped = []
        # An empty listing means that the layer above's part was unreadable.
        if was_away and merge.asked and listing.names:
            # Members that ended while this node was away may have been reaped there, by default
            # after a day. Then the peer's state does not mention them at all.
            reaped = [peer.name for peer in table if peer.name not in listing.names]
        # Without the members that are present there, the failed and left ones remain.
        for name in merge.present_there:
            listing.names.pop(name, None)
        gone = [*listing.names, *reaped]
        disputed: list[Peer] = []
        for count, name in enumerate(gone, 1):
            peer = table.get(name)
            if peer is None:
                # A tombstone, so that an old rumour cannot introduce the member as alive.
                table.note_end(name)
            elif peer.is_present and peer is not table.local:
                disputed.append(peer)
            if not count % SLICE:
                yield
        # If n1 was cut off, it lists all as failed, and n2 must not take its word for one that
        # happens to pause. So a peer is credible only if it has more present members than it
        # disputes, or if this node is the one that was away. Otherwise silence means a suspicion.
        is_credible = was_away or len(disputed) < len(merge.present_there)
        for count, peer in enumerate(disputed, 1):
            has_left = peer.name in listing.left
            self.rumours.ended_elsewhere(peer, has_left=has_left, is_credible=is_credible)
            if not count % SLICE:
                yield
        merge.present_there.clear()

    def _merge_states(self, states: list[NodeState], merge: Merge) -> None:
        """Merge entries of a peer's state in order; each run of new members as one batch."""
        # Disputes would flood the cluster with gossip that the other merges avoid.
        if merge.is_news and merge.is_gossiped:
            self._doubt_missing(states)
        at = 0
        while at < len(states):
            count = 0
            if self.table.get(states[at].name) is None:
                count = self.rumours.admit(
                    states[at:], merge.peer, is_news=merge.is_news, is_gossiped=merge.is_gossiped
                )
            if count:
                merge.present_there += [state.name for state in states[at : at + count]]
                at += count
            else:
                self._merge_state(states[at], merge)
                at += 1

    def _doubt_missing(self, states: list[NodeState]) -> None:
        """Give each missing member in these states a tombstone, so that it has to answer first.

        A node that has slept through a power cut still lists the members that have not returned.
        """
        for state in states:
            if self.delegate.is_missing(state.name):
                self.table.note_end(state.name)

    def _merge_state(self, entry: NodeState, merge: Merge) -> None:
        """Merge one entry of a peer's state (spec/gossip 5.6)."""
        source = merge.peer
        # A jump beyond `LEAP_MAX` is believed only from a member that this node has asked. After a
        # leap, an entry here may be too high, and need correcting.
        if merge.asked and (entry.incarnation >= LEAP_MAX or self.table.has_seen_leap):
            self.rumours.answered(entry.name, entry.incarnation, source)
        # An unknown suspect counts as gone: it gets no entry, so its end would pass unnoticed.
        is_known_suspect = entry.state == State.SUSPECT and self.table.get(entry.name)
        if entry.state == State.ALIVE or is_known_suspect:
            merge.present_there.append(entry.name)
        match entry.state:
            case State.ALIVE:
                rumour = Alive(
                    entry.incarnation, entry.name, entry.addr, entry.port, entry.meta, entry.vsn
                )
                dispute = self.rumours.alive(
                    rumour, source, is_news=merge.is_news, is_gossiped=merge.is_gossiped
                )
                if dispute is not None:
                    # A dispute that gossip starts uses only direct pings, because all nodes start
                    # it at once. A member that those do not reach gets its chance here.
                    dispute.is_thorough = True
                    merge.disputes.append(dispute)
            case State.LEFT:
                self.rumours.dead(Dead(entry.incarnation, entry.name, entry.name), source)
            case _:
                # Dead members are only suspected, so that they can refute if they are alive. The
                # accuser is the peer, if its name is known: the states of several peers then
                # confirm each other, and one deaf peer counts once, however many nodes ask it.
                accuser = merge.request.member or self.table.local.name
                self.rumours.suspect(Suspect(entry.incarnation, entry.name, accuser), source)

    def _incompatibility(self, states: Iterable[NodeState]) -> str | None:
        """Why a peer's whole state is unusable: no member in it is compatible with this node.

        A real agent refuses a state because of one incompatible member among thousands. Here such
        members are left out one by one (`MemberTable`), so that one bad entry cannot split a
        cluster.
        """
        faults: dict[bytes, str] = {}
        for state in states:
            if state.state == State.ALIVE and state.vsn not in faults:
                fault = versions_misfit(state.vsn, self.table.local.versions)
                if fault is None:
                    return None
                faults[state.vsn] = f"Node {state.name[:NAME_LOGGED_MAX]!r} {fault}"
                if len(faults) >= MISFITS_MAX:
                    break
        return next(iter(faults.values()), None)


_OVER = sentinel("_OVER")
