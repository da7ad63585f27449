"""Name conflicts: a rumour places a member's name at a second address. Pings settle them.

A machine that restarts with a new address claims the name that it had; so does a second machine
that was given the same name by mistake or on purpose. The holder is pinged several times, directly
and through other members. If it answers, the name stays. If it is silent for as long as a suspect
may take to refute, the name moves, and no member has failed. For a holder that has failed or left
already, one probe timeout of silence is enough. A death notice alone never moves a name, because it
may be forged.

The claimant must answer, too. Otherwise the rumours about a dead member that had two addresses
would move its name back and forth forever, and it would never be reported as failed. If the holder
has failed or left, the claimant has a suspect's time for that, because its link may be slow.

If the name is this node's own, only the claimant is pinged, and the layer above decides. A node
that is alone has nobody to decide, so it keeps pinging this namesake, to report it while it lives.
"""

import math
from dataclasses import KW_ONLY, dataclass
from typing import Protocol

from msgspec import Struct

from serfd.base.bounded import BoundedMap
from serfd.base.limits import Backoff
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.outbox import Outbox
from serfd.protocol.gossip.peer import ADDRESS_SIZES, Peer, socket_address
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.wire.swim_messages import Ack, Alive, Dead, encode

CONFLICTS_MAX = 1024
"""Names with a second claimant that are remembered at the same time."""
CLAIM_BACKOFF = 10.0
"""Seconds after the holder's answer until the same name can be claimed again."""
NAMESAKE_INTERVAL = 1.0
"""Seconds between two pings of a lone node to its namesake."""
NAMESAKE_PINGS = 5
"""Unanswered pings in a row after which a namesake counts as gone."""


class NameConflict(Struct, eq=False):
    """One member's name that is claimed from a second address."""

    rumour: Alive
    """The claimant's newest rumour."""
    began_at: float
    holder_deadline: float
    claimant_deadline: float = -math.inf
    """Until when a silent claimant keeps the conflict open beyond `holder_deadline`."""
    holder_seq: int | None = None
    """The sequence number of the pings to the holder; None once it has answered."""
    claimant_seq: int | None = None
    """The same for the claimant."""
    holder_pings: int = 0
    death_notice: Dead | None = None
    """It takes effect only if both addresses stay silent."""
    claimable_at: float = 0.0
    is_spread: bool = False
    """Whether the rumour was gossiped, so that others ping the holder at the same time."""

    @property
    def is_open(self) -> bool:
        """Whether the holder is being pinged; otherwise it has answered."""
        return self.holder_seq is not None

    @property
    def deadline(self) -> float:
        """When the conflict is decided, unless an answer comes first."""
        if self.claimant_seq is None:
            return self.holder_deadline
        return max(self.holder_deadline, self.claimant_deadline)

    def heard_again(self, rumour: Alive) -> bool:
        """Return whether a rumour is of the same claimant, and keep it if it is newer."""
        held = self.rumour
        is_same = (rumour.addr, rumour.port) == (held.addr, held.port)
        if is_same:
            self.rumour = max(held, rumour, key=lambda claim: claim.incarnation)
        return is_same


class ConflictOutcomes(Protocol):
    """What follows from a name conflict."""

    def name_kept(self, held: Peer, rumour: Alive) -> None:
        """The holder answered, so the name stays with it."""

    def name_moved(self, rumour: Alive) -> None:
        """The old address is silent, so the name moves to the claimant."""

    def dead(self, rumour: Dead, source: Address) -> None:
        """Both addresses are silent, so a death notice that has waited takes effect."""

    def name_contested(self) -> None:
        """A node at another address answers to this node's name."""

    def earlier_life_ended(self, rumour: Alive) -> None:
        """Nobody answers at another address at which this node's name was said to be."""

    def suspicion_timeout_min(self) -> float:
        """Seconds that a suspect has to refute once enough members agree."""


@dataclass(eq=False, repr=False)
class Conflicts:
    """All name conflicts that are being settled; none waits for another."""

    context: Context
    config: GossipConfig
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    prober: Prober
    outbox: Outbox
    outcomes: ConflictOutcomes

    def __post_init__(self) -> None:
        self._pauses = Backoff(first=self.config.probe_timeout / 2, longest=math.inf)
        self._by_name: BoundedMap[str, NameConflict] = self.context.sizes.mapping(
            "name conflicts", CONFLICTS_MAX
        )
        self._holder_pings = self.acks.open_pings(
            "pinged holders", CONFLICTS_MAX, self._holder_acked
        )
        self._claimant_pings = self.acks.open_pings(
            "pinged claimants", CONFLICTS_MAX, self._claimant_acked
        )
        self._namesake_pings = self.acks.open_pings("pinged namesakes", 1, self._namesake_acked)
        self._lone_namesake_pings = self.acks.open_pings(
            "followed namesakes", 1, self._lone_namesake_acked
        )
        self._lone_namesake_seq = 0
        self._unanswered_namesake_pings = 0

    # Names of other members.

    def name_claimed(self, held: Peer, rumour: Alive) -> None:
        """A rumour places a member's name at another address."""
        conflict = self._by_name.get(rumour.node)
        if conflict is None:
            # The claim is dropped if `_begin` cannot make room, because all conflicts are open.
            begins = len(self._holder_pings) < CONFLICTS_MAX
        else:
            is_same_claimant = conflict.heard_again(rumour)
            now = self.context.now
            if conflict.is_open:
                # Another claimant waits for the holder, but not for a claimant that is silent.
                is_extended = conflict.holder_deadline <= now < conflict.deadline
                begins = is_extended and not is_same_claimant
            else:
                # A conflict that the holder has won stays in `_by_name`, so that further copies of
                # the claim start no new pings.
                begins = now >= conflict.claimable_at
        if begins:
            self._begin(held, rumour)

    def _holder_overdue(self, name: str) -> None:
        """Ping again, ask others to ping, or decide."""
        conflict = self._by_name[name]
        held = self.table.get(name)
        now = self.context.now
        assert conflict.holder_seq is not None
        has_claimant_answered = conflict.claimant_seq is None
        # The holder was forgotten, or has stayed silent. If the claimant is silent too and no death
        # notice waits, nothing changes, and ordinary probes judge the holder.
        if held is None or now >= conflict.deadline:
            self.forget(name)
            if has_claimant_answered:
                self._move(held, conflict.rumour)
            elif conflict.death_notice is not None:
                self.outcomes.dead(conflict.death_notice, self.table.local.address)
            return
        self._ping_both(held, conflict)
        is_overdue = now - conflict.began_at >= self.config.probe_timeout
        if has_claimant_answered and is_overdue and not conflict.is_spread:
            # The claimant lives and the holder has missed a ping, so a move is likely. Each member
            # settles the conflict by itself: the rumour lets the others start now.
            self.prober.ping_through_others(conflict.holder_seq, held)
            conflict.is_spread = True
            self._spread(conflict.rumour)

    def defers_death_notice(self, rumour: Dead) -> bool:
        """Whether the name is in conflict, so that the death of its holder is decided with that.

        The member may have moved instead of failed, which will be known in a moment.
        """
        conflict = self._by_name.get(rumour.node)
        # A farewell takes effect at once.
        if conflict is None or not conflict.is_open or rumour.node == rumour.accuser:
            return False
        now = self.context.now
        timers = self.context.timers
        # An outdated or implausible notice is dropped. After any other, the holder gets only the
        # time of one that has failed: a probe timeout from the first ping.
        if self.table.is_credible(rumour):
            conflict.death_notice = rumour
            soonest = max(conflict.began_at + self.config.probe_timeout, now)
            conflict.holder_deadline = min(conflict.holder_deadline, soonest)
            due = timers.time_of(self._holder_overdue, rumour.node)
            assert due is not None
            timers.call_at(min(due, conflict.deadline), self._holder_overdue, rumour.node)
        return True

    def farewell_heard(self, held: Peer, farewell: Dead) -> None:
        """End a conflict whose claimant has left, as its incarnation shows.

        n1 restarts at a new address, and leaves before its name has moved. It answers pings until
        its process ends, so the move would revive it, and it would then fail.
        """
        conflict = self._by_name.get(held.name)
        if conflict and held.incarnation < farewell.incarnation == conflict.rumour.incarnation:
            self.forget(held.name)

    def holder_gone(self, peer: Peer) -> None:
        """A holder has failed or left.

        A restarted node may have claimed the name from a new address while the old one still
        answered; it need not wait for its next state exchange.
        """
        conflict = self._by_name.get(peer.name)
        if conflict is not None and self.table.may_move(peer, self.context.now):
            self._begin(peer, conflict.rumour)

    def forget(self, name: str) -> None:
        """The conflict about this name is over, if there was one."""
        conflict = self._by_name.pop(name, None)
        if conflict is not None:
            self._holder_pings.close(conflict.holder_seq)
            self._claimant_pings.close(conflict.claimant_seq)
            self.context.timers.cancel_call(self._holder_overdue, name)

    def gossip_open_conflicts(self) -> None:
        """Repeat the claims that were gossiped, for a member that has just joined."""
        for conflict in self._holder_pings.subjects():
            if conflict.is_spread:
                self._spread(conflict.rumour)

    def _begin(self, held: Peer, rumour: Alive) -> None:
        self.forget(rumour.node)
        if self._by_name.is_full:
            # The oldest conflict that is settled makes room.
            self.forget(next(name for name, old in self._by_name.items() if not old.is_open))
        now = self.context.now
        conflict = NameConflict(rumour, now, holder_deadline=now + self._silence_allowed(held))
        if not held.is_present:
            conflict.claimant_deadline = now + self.outcomes.suspicion_timeout_min()
        conflict.holder_seq = self._holder_pings.open(conflict)
        conflict.claimant_seq = self._claimant_pings.open(conflict)
        self._by_name[rumour.node] = conflict
        self._ping_both(held, conflict)

    def _silence_allowed(self, held: Peer) -> float:
        """Seconds for which a holder may be silent before it loses its name."""
        config = self.config
        if not held.is_present:
            return config.probe_timeout
        if not held.is_known:
            # The holder has never acked a probe of this node, which may have just started. Only
            # rumours place it at that address, so it gets less time than a suspect.
            return max(config.probe_interval, config.probe_timeout)
        return max(self.outcomes.suspicion_timeout_min(), config.probe_timeout)

    def _ping_both(self, held: Peer, conflict: NameConflict) -> None:
        assert conflict.holder_seq is not None
        self.prober.ping(conflict.holder_seq, held.name, held.address)
        # The claimant has to answer only once.
        if conflict.claimant_seq is not None:
            there = socket_address(conflict.rumour.addr, conflict.rumour.port)
            self.prober.ping(conflict.claimant_seq, held.name, there)
        conflict.holder_pings += 1
        pause = self._pauses.pause(conflict.holder_pings)
        if not held.is_present:
            # The claimant may come up at any moment, and its rumour then starts no new pings.
            pause = min(pause, self.config.probe_timeout)
        again = self.context.now + pause
        self.context.timers.call_at(min(again, conflict.deadline), self._holder_overdue, held.name)

    def _claimant_acked(self, conflict: NameConflict, ack: Ack) -> None:
        self._claimant_pings.close(ack.seq)
        conflict.claimant_seq = None
        name = conflict.rumour.node
        due = self.context.timers.time_of(self._holder_overdue, name)
        if due is not None and due > conflict.deadline:
            self.context.timers.call_at(conflict.deadline, self._holder_overdue, name)

    def _holder_acked(self, conflict: NameConflict, ack: Ack) -> None:
        self._holder_pings.close(ack.seq)
        conflict.holder_seq = None
        conflict.claimable_at = self.context.now + CLAIM_BACKOFF
        self.context.timers.cancel_call(self._holder_overdue, conflict.rumour.node)
        held = self.table.get(conflict.rumour.node)
        if held is not None:
            self.outcomes.name_kept(held, conflict.rumour)

    def _move(self, held: Peer | None, rumour: Alive) -> None:
        if held is not None:
            to = socket_address(rumour.addr, rumour.port)
            self.context.log.member(
                "moved", "%s has moved from %s to %s", held.name, held.address, to
            )
            # A running probe of the old address would end by accusing the member.
            self.prober.abandon(held)
        self.outcomes.name_moved(rumour)

    def _spread(self, rumour: Alive) -> None:
        # Under a name of its own, so that it does not replace the rumour about the holder.
        self.outbox.add_rumour(encode(rumour), f"{rumour.node}\0claimant")

    # This node's own name.

    @property
    def is_pinging_namesake(self) -> bool:
        """Whether another node with this node's name may be about to answer."""
        return len(self._namesake_pings) > 0

    @property
    def namesake(self) -> Address | None:
        """Where another node answers to this node's name; None unless this node is alone."""
        if self.table.anyone_else:
            return None
        return next(iter(self._lone_namesake_pings.subjects()), None)

    def ping_namesake(self, rumour: Alive) -> None:
        """Find out whether a node with this node's name really lives where a rumour says.

        After a move to a new address, other members may report the old one for a while.
        """
        # Only one namesake is pinged at a time; a rumour that comes meanwhile is dropped.
        if len(rumour.addr) not in ADDRESS_SIZES or self.is_pinging_namesake:
            return
        seq = self._namesake_pings.open(rumour)
        self.context.call_later(self.config.probe_timeout, self._namesake_overdue, seq)
        self.prober.ping(seq, rumour.node, socket_address(rumour.addr, rumour.port))

    def _namesake_overdue(self, seq: int) -> None:
        """Nobody has answered to this node's name at the other address."""
        rumour = self._namesake_pings[seq]
        self._namesake_pings.close(seq)
        self.outcomes.earlier_life_ended(rumour)

    def _namesake_due(self) -> None:
        """Ping the namesake again, unless it has gone or this node is no longer alone."""
        address = self.namesake
        if address is None or self._unanswered_namesake_pings >= NAMESAKE_PINGS:
            self._lone_namesake_pings.close_all()
            return
        self._unanswered_namesake_pings += 1
        self.prober.ping(self._lone_namesake_seq, self.table.local.name, address)
        self.context.call_later(NAMESAKE_INTERVAL, self._namesake_due)

    def _namesake_acked(self, rumour: Alive, ack: Ack) -> None:
        self._namesake_pings.close(ack.seq)
        self.context.timers.cancel_call(self._namesake_overdue, ack.seq)
        self.outcomes.name_contested()
        address = socket_address(rumour.addr, rumour.port)
        # A lone node has no members to vote on the name, so it keeps pinging the namesake. An ack
        # from this node's own address is its own, not a namesake's.
        if not self.table.anyone_else and address != self.table.local.address:
            self._lone_namesake_seq = self._lone_namesake_pings.open(address)
            self._unanswered_namesake_pings = 0
            self.context.call_later(NAMESAKE_INTERVAL, self._namesake_due)

    def _lone_namesake_acked(self, address: Address, ack: Ack) -> None:
        self._unanswered_namesake_pings = 0
