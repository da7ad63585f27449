"""The member table: which rumour about a member wins.

The rules of SWIM's dissemination with incarnations (SWIM section 4.2), in memberlist's version
(spec/gossip 5). The table decides and changes its entries; it sends nothing.
"""

from collections.abc import Callable, Iterator
from dataclasses import KW_ONLY, dataclass
from functools import lru_cache
from random import Random

from serfd.base.bounded import BoundedMap
from serfd.base.limits import MEMBERS_MAX
from serfd.protocol.effects import Address
from serfd.protocol.gossip.decisions import (
    Accused,
    AliveDecision,
    Conflict,
    Crowded,
    DeadDecision,
    Doubted,
    Gone,
    Hearsay,
    Ignored,
    Refute,
    Revived,
    RumourRefused,
    SuspectDecision,
    Suspected,
)
from serfd.protocol.gossip.incarnations import LEAP_MAX, OWN_LEAP_MAX, IncarnationLimits, after
from serfd.protocol.gossip.peer import ADDRESS_SIZES, Peer, State, versions_misfit
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.protocol.wire.swim_messages import Alive, Dead, NodeState, Suspect, name_fault

STATE_SIZE_MAX = 7_864_320
"""Bytes of all entries in a state exchange: 7.5 MiB, or 100,000 short ones. Together with events
and status times, they stay below the 20 MiB that a peer accepts in encrypted form."""
TOMBSTONES_MAX = 8192
"""Members whose end is remembered after they have left the table; the oldest are forgotten."""
SILENT_DRAWS = 16
"""Members that are looked at to find one that has never answered. If invented members have filled
the table, almost all of them are like that."""
FEW_ALIVE_SHARE = 0.005
"""The share of the entries up to which the living members are listed, because random draws would
rarely hit one."""
ENTRY_SIZE = 60
"""Bytes of an entry besides its name, address and metadata."""
META_SIZE_MAX = 512
"""Bytes of a member's metadata (spec/gossip 2; spec/serf 3); no agent announces more."""


@lru_cache(maxsize=64)
def _shared_port(port: int) -> int:
    """Return the one copy of a number that most members share; it saves 32 bytes for each."""
    return port


_STALE = Ignored("nothing new")
_UNKNOWN = Ignored("the member is not known")


@dataclass(eq=False, repr=False)
class MemberTable:
    """All members that gossip knows of, and the order in which they are probed."""

    local: Peer
    _: KW_ONLY
    reclaim_time: float
    """Seconds after which a dead member's name may move to another address."""
    forget_after: float
    """Seconds after which members that died or left are forgotten."""
    upgraded: Callable[[str], None] = lambda name: None
    """Is called when a member announces other versions, which is not an event."""
    members_max: int = MEMBERS_MAX

    def __post_init__(self) -> None:
        self._moved_from: tuple[bytes, int] | None = None
        self._limits = IncarnationLimits()
        self._peers: dict[str, Peer] = {self.local.name: self.local}
        self._order: list[Peer] = [self.local]
        self.tombstones: BoundedMap[str, int] = BoundedMap(TOMBSTONES_MAX)
        """The highest known incarnation of each member that has ended and left the table."""
        self._probe_index = 0
        self._gossip_index = 0
        self.present = 0
        """The number of members that are alive or suspect, including this node."""
        self._suspects = 0
        self._few_alive: list[Peer] | None = None
        """While few are alive: all of those, and perhaps some that no longer are."""
        self.version = 0
        """Increases with every change that is visible in a state exchange."""
        self.size = 0
        """Bytes of the entries of other members in a state exchange."""
        self.leaving = False
        """This node has announced that it leaves; rumours that it is alive are ignored."""
        self.has_seen_leap = False
        """Whether a member was ever believed to be above `LEAP_MAX`."""

    # Entries.

    def __len__(self) -> int:
        """The number of all entries, including dead and left members until they are forgotten."""
        return len(self._order)

    def __iter__(self) -> Iterator[Peer]:
        """Iterate over all entries; the order is arbitrary, but the same for the same inputs."""
        return iter(self._order)

    def get(self, name: str) -> Peer | None:
        return self._peers.get(name)

    def at(self, address: Address) -> Peer | None:
        """The present member that lives at this address. Slow: it looks at every entry."""
        others = (peer for peer in self._order if peer.is_present and peer is not self.local)
        return next((peer for peer in others if peer.address == address), None)

    @property
    def anyone_else(self) -> bool:
        """Whether another member is alive or suspect."""
        # This node is not present before its start and after its leave.
        return self.present > 1 or self.present > self.local.is_present

    # Rumours.

    def start(self, now: float) -> Alive:
        """Become alive, at incarnation 1. Return the rumour to spread."""
        self._enter(self.local, State.ALIVE, now)
        return self.update_self(self.local.meta)

    def update_self(self, meta: bytes) -> Alive:
        """Set this node's metadata, at the next incarnation. Return the rumour to spread."""
        self.version += 1
        self.local.meta = meta
        self.local.incarnation = after(self.local.incarnation)
        return self.local.as_alive()

    def move_self(self, addr: bytes) -> Alive:
        """Set this node's address, at the next incarnation. Return the rumour to spread."""
        self._moved_from, self.local.addr = (self.local.addr, self.local.port), addr
        return self.update_self(self.local.meta)

    def leave(self, now: float) -> Dead:
        """Declare this node as left. Return the rumour to spread."""
        self.leaving = True
        farewell = Dead(self.local.incarnation, self.local.name, self.local.name)
        decision = self.dead(farewell, now)
        assert isinstance(decision, Gone)
        return farewell

    def refute(self, incarnation: int) -> Alive:
        """Answer a rumour about this node with a higher incarnation (SWIM section 4.2)."""
        self.version += 1
        self.local.incarnation = after(max(self.local.incarnation, incarnation))
        return self.local.as_alive()

    def alive(
        self,
        rumour: Alive,
        now: float,
        rng: Random,
        *,
        moves: bool = False,
        is_first_hand: bool = False,
    ) -> AliveDecision:
        """Decide about a rumour that a member is alive (spec/gossip 5.3).

        `moves`: the old address of the name is silent, so the name may move to the new one.
        `is_first_hand`: the member has just been heard at the address in the rumour.
        """
        is_self = rumour.node == self.local.name
        if is_self and self.leaving:
            return Ignored("this node is leaving")
        # Rumours with this node's previous address are its own, not those of a namesake.
        if is_self and (rumour.addr, rumour.port) == self._moved_from:
            return Ignored("this node has moved")
        peer = self._peers.get(rumour.node)
        if peer is not None and self._is_due_to_be_forgotten(peer, now):
            # The entry is due to be forgotten, so that happens first. Other nodes may have done so
            # already and believe the member's new life, which the old incarnation would outdate.
            self.bury(peer, now)
            peer = None
        is_elsewhere = peer is not None and (rumour.port != peer.port or rumour.addr != peer.addr)
        objection = self._objection(
            rumour, peer, now, is_elsewhere=is_elsewhere, is_first_hand=is_first_hand
        )
        if objection is not None:
            return objection
        if peer is None:
            if (admitted := self._admit(rumour, now, rng)) is not None:
                return Revived(admitted, joined=True, before=None)
            why = f"there are {len(self._order)} members of {self.size} bytes already"
            silent = self._choose_silent(rng)
            return RumourRefused(why) if silent is None else Crowded(silent, why)
        if is_elsewhere:
            if is_self or not moves:
                return Conflict(peer, rumour)
            # The name moves. Its new holder may have begun again at incarnation 1, which `_revive`
            # must accept, and it has not answered a probe at the new address yet.
            peer.incarnation = 0
            peer.is_known = False
        if is_self:
            return self._alive_about_self(rumour, now)
        return self._revive(peer, rumour, now, is_elsewhere=is_elsewhere)

    def admit(self, rumour: Alive, now: float, rng: Random) -> Peer | None:
        """Enter an unknown member as `alive` would. None: `alive` has more to decide about it."""
        if rumour.node in self._peers or self._objection(rumour, None, now) is not None:
            return None
        return self._admit(rumour, now, rng)

    def suspect(self, rumour: Suspect, now: float) -> SuspectDecision:
        """Decide about a rumour that a member did not answer (spec/gossip 5.4)."""
        peer = self._peers.get(rumour.node)
        if peer is None:
            return _UNKNOWN
        if rumour.incarnation < peer.incarnation:
            return _STALE
        if peer is self.local:
            return _STALE if self.leaving else self._refute_or_doubt(rumour.incarnation, now)
        fault = self._limits.accusation(rumour.incarnation, peer.incarnation)
        if fault is not None:
            return Doubted(peer, fault)
        if peer.state is State.SUSPECT:
            return Accused(peer)
        if peer.state is not State.ALIVE:
            return _STALE
        peer.incarnation = rumour.incarnation
        self._enter(peer, State.SUSPECT, now)
        return Suspected(peer)

    def dead(self, rumour: Dead, now: float) -> DeadDecision:
        """Decide about a rumour that a member is dead or has left (spec/gossip 5.5)."""
        peer = self._peers.get(rumour.node)
        if peer is None:
            return _UNKNOWN
        if rumour.incarnation < peer.incarnation or not peer.is_present:
            return _STALE
        # While this node leaves, it goes on below: that is how `leave` applies its own farewell.
        if peer is self.local and not self.leaving:
            return self._refute_or_doubt(rumour.incarnation, now)
        fault = self._limits.accusation(rumour.incarnation, peer.incarnation)
        if fault is not None:
            return Doubted(peer, fault)
        peer.incarnation = rumour.incarnation
        self._enter(peer, State.LEFT if rumour.node == rumour.accuser else State.DEAD, now)
        return Gone(peer)

    def answered(self, name: str, incarnation: int, source: Address, now: float) -> Refute | None:
        """Take a member at its word: this node has asked it, and this is an entry of its state.

        Only for incarnations that are not believed because of a rumour (`incarnations`).
        """
        peer = self._peers.get(name)
        if peer is None or max(incarnation, peer.incarnation) < LEAP_MAX:
            return None
        if peer is self.local:
            # The member believes a higher incarnation of this node, so a refutation is needed after
            # all. The upper limit leaves room for later ones.
            is_ahead = peer.incarnation < incarnation <= OWN_LEAP_MAX
            return Refute(incarnation) if is_ahead and not self.leaving else None
        if incarnation and peer.address == source and peer.incarnation != incarnation:
            # The member speaks of itself, so it is right, even if rumours said something higher.
            # With the entry just below its word, the caller's next step, which treats that word as
            # a rumour, finds it new and within reach.
            peer.incarnation = incarnation - 1
            self._limits.allow_step(name, now)
        return None

    def is_credible(self, rumour: Dead) -> bool:
        """Whether a rumour is about a present member, not outdated, and within reach."""
        peer = self._peers.get(rumour.node)
        return (
            peer is not None
            and peer.is_present
            and rumour.incarnation >= peer.incarnation
            and self._limits.accusation(rumour.incarnation, peer.incarnation) is None
        )

    def remove(self, peer: Peer, now: float) -> None:
        """Forget a member at once, whatever its state."""
        # Through `_enter`, so that `present` stays right.
        self._enter(peer, State.DEAD, now)
        self._order.remove(peer)
        self._drop(peer)

    def bury(self, peer: Peer, now: float) -> None:
        """Forget a member at once, and leave a tombstone."""
        self._leave_tombstone(peer)
        self.remove(peer, now)

    def forget_gone(self, now: float) -> None:
        """Forget members that died or left long ago (spec/gossip 5.9)."""
        if len(self._order) == self.present:
            return
        probed = self._probe_index
        for at, peer in enumerate(self._order):
            if self._is_due_to_be_forgotten(peer, now):
                # The list closes up, so the index must follow, or a member would lose its turn.
                self._probe_index -= at < probed
                self._leave_tombstone(peer)
                self._drop(peer)
        self._order = [peer for peer in self._order if peer.name in self._peers]

    def note_end(self, name: str) -> None:
        """A peer lists a member as failed or left that this node may never have known."""
        if name not in self._peers and name not in self.tombstones and name_fault(name) is None:
            # Its incarnation is unknown. The tombstone still makes a rumour about it hearsay.
            self.tombstones[name] = 0

    def may_move(self, peer: Peer, now: float) -> bool:
        """Whether the member's name may move to another address if the old one is silent."""
        if peer.state is State.LEFT:
            return True
        if peer.state is State.DEAD:
            return now - peer.changed_at >= self.reclaim_time
        # A present member's name may move only if a dead one's would not be reserved either.
        return self.reclaim_time == 0

    # Choosing members.

    def next_probed(self, now: float, rng: Random) -> Peer | None:
        """Return the next member to probe; None: nobody in this interval (spec/gossip 6.1).

        Each member has its turn, in an order that is shuffled after each round (SWIM section 4.3).
        """
        # As in a real agent, the end of the list counts as a skipped entry, so a very small cluster
        # sometimes goes an interval without a probe.
        checked = 0
        while checked < len(self._order):
            if self._probe_index >= len(self._order):
                self.forget_gone(now)
                rng.shuffle(self._order)
                self._probe_index = 0
                checked += 1
                continue
            peer = self._order[self._probe_index]
            self._probe_index += 1
            if peer is not self.local and peer.is_present:
                return peer
            checked += 1
        return None

    def choose_alive(self, k: int, rng: Random, *, but: Peer | None = None) -> list[Peer]:
        """Return up to `k` random members that are alive, except this node and `but`."""

        def suits(peer: Peer) -> bool:
            return peer.state is State.ALIVE and peer is not self.local and peer is not but

        order = self._order
        size = len(order)
        # When nearly all members fail, each failure causes a call, so none may cost a scan.
        are_few_alive = self.present - self._suspects <= FEW_ALIVE_SHARE * size
        if are_few_alive or size <= 3 * k + 1:
            pool = list(filter(suits, self._list_alive() if are_few_alive else order))
            return pool if len(pool) <= k else rng.sample(pool, k)
        # In a large table, drawing is faster than scanning; 3n draws almost certainly find k.
        chosen: list[Peer] = []
        for _ in range(3 * size):
            peer = order[int(rng.random() * size)]
            if suits(peer) and peer not in chosen:
                chosen.append(peer)
                if len(chosen) == k:
                    break
        return chosen

    def next_to_gossip(self, k: int, *, died_after: float) -> list[Peer]:
        """Return the next `k` members to gossip to.

        That includes members that died at `died_after` or later, so that they can refute, but never
        members that left (spec/gossip 8.4). Members have their turns in the random order of the
        probes. A real agent chooses them at random each time; in a small cluster, all copies of a
        message would then sometimes miss the same member.
        """
        chosen: list[Peer] = []
        order = self._order
        for _ in range(len(order)):
            if len(chosen) == k:
                break
            self._gossip_index = (self._gossip_index + 1) % len(order)
            peer = order[self._gossip_index]
            if peer.state <= State.SUSPECT:
                if peer is not self.local:
                    chosen.append(peer)
            elif peer.state is State.DEAD and peer.changed_at >= died_after:
                chosen.append(peer)
        return chosen

    def states(self) -> Iterator[NodeState]:
        """Iterate over all entries in the form that a push/pull carries."""
        for peer in self._order:
            yield NodeState(
                peer.name,
                peer.addr,
                peer.port,
                peer.meta,
                peer.incarnation,
                peer.state,
                peer.versions,
            )

    # Steps.

    def _refute_or_doubt(self, incarnation: int, now: float) -> Doubted | Refute:
        """Decide about a rumour that is wrong about this node."""
        fault = self._limits.about_self(incarnation, self.local.incarnation, now)
        return Refute(incarnation) if fault is None else Doubted(self.local, fault)

    def _alive_about_self(self, rumour: Alive, now: float) -> Ignored | Doubted | Refute:
        local = self.local
        if rumour.incarnation < local.incarnation:
            return _STALE
        is_own = rumour.meta == local.meta and rumour.vsn == local.versions
        if rumour.incarnation == local.incarnation and is_own:
            return _STALE
        # A higher incarnation, or this one with other tags or versions, is from an earlier life.
        return self._refute_or_doubt(rumour.incarnation, now)

    def _objection(
        self,
        rumour: Alive,
        peer: Peer | None,
        now: float,
        *,
        is_elsewhere: bool = False,
        is_first_hand: bool = False,
    ) -> RumourRefused | Doubted | Hearsay | None:
        """Why a rumour that a member is alive is not believed, or None; `peer`: its entry."""
        is_new = peer is None or not peer.is_present or is_elsewhere
        # For a member that is present, `_revive` checks what the rumour changes.
        if is_new:
            fault = self._why_invalid(rumour)
            if fault is not None:
                return RumourRefused(fault)
        # A rumour about this node at its own address is judged by `_refute_or_doubt` instead.
        if rumour.incarnation > LEAP_MAX and (rumour.node != self.local.name or is_elsewhere):
            # At a new address, incarnations start again, as for an unknown member.
            held = None if peer is None or is_elsewhere else peer.incarnation
            fault = self._limits.alive(rumour.node, rumour.incarnation, held, now)
            if fault is not None:
                # A doubted member is asked, which needs a known address.
                return (
                    RumourRefused(fault) if peer is None or is_elsewhere else Doubted(peer, fault)
                )
            self.has_seen_leap = True
        # A rumour that revives a member with a tombstone may be older than its end. That needs no
        # check if the member was just heard, or is claimed elsewhere: a conflict pings it anyway.
        may_be_old = is_new and self.tombstones and not (is_first_hand or is_elsewhere)
        return Hearsay() if may_be_old and self._is_hearsay(rumour, peer) else None

    def _admit(self, rumour: Alive, now: float, rng: Random) -> Peer | None:
        """Make the entry of a member that was unknown; None if there is no room."""
        size = self.size + _size(rumour.node, rumour.addr, rumour.meta)
        if len(self._order) >= self.members_max or size > STATE_SIZE_MAX:
            return None
        self.size = size
        peer = Peer(rumour.node, rumour.addr, _shared_port(rumour.port), rumour.meta, rumour.vsn)
        peer.incarnation = rumour.incarnation
        self._insert(peer, rng)
        self.version += 1
        if self.tombstones:
            self._unbury(rumour)
        self._enter(peer, State.ALIVE, now)
        return peer

    def _revive(
        self, peer: Peer, rumour: Alive, now: float, *, is_elsewhere: bool
    ) -> Ignored | RumourRefused | Revived:
        """Take over a rumour about another member, if it is newer and there is room."""
        if rumour.incarnation <= peer.incarnation:
            return _STALE
        is_changed = rumour.vsn != peer.versions or rumour.meta != peer.meta
        if is_changed:
            fault = self._why_invalid(rumour)
            if fault is not None:
                return RumourRefused(fault)
        growth = len(rumour.meta) - len(peer.meta) + len(rumour.addr) - len(peer.addr)
        if growth > 0 and self.size + growth > STATE_SIZE_MAX:
            return RumourRefused(f"there are members of {self.size} bytes already")
        self.size += growth
        self.version += 1
        if self.tombstones:
            self._unbury(rumour)
        joined = not peer.is_present
        is_updated = not joined and (is_elsewhere or rumour.meta != peer.meta)
        before = None
        if is_updated:  # `copy` would take several times as long
            before = Peer(peer.name, peer.addr, peer.port, peer.meta, peer.versions)
        peer.incarnation = rumour.incarnation
        peer.addr = rumour.addr
        peer.port = _shared_port(rumour.port)
        peer.meta = rumour.meta
        if rumour.vsn != peer.versions:
            peer.versions = rumour.vsn
            self.upgraded(peer.name)
        if peer.state is not State.ALIVE:
            self._enter(peer, State.ALIVE, now)
        return Revived(peer, joined, before)

    def _list_alive(self) -> list[Peer]:
        """Return the members that are alive. This scans the table only after a join or a return."""
        candidates = self._order if self._few_alive is None else self._few_alive
        self._few_alive = [peer for peer in candidates if peer.state is State.ALIVE]
        return self._few_alive

    def _enter(self, peer: Peer, state: State, now: float) -> None:
        self.present += (state <= State.SUSPECT) - (peer.state <= State.SUSPECT)
        self._suspects += (state is State.SUSPECT) - (peer.state is State.SUSPECT)
        if state is State.ALIVE:
            self._few_alive = None
        peer.state = state
        self.version += 1
        peer.changed_at = now

    def _insert(self, peer: Peer, rng: Random) -> None:
        """Insert a member at a random place, so that not all nodes probe it at the same time."""
        self._peers[peer.name] = peer
        self.version += 1
        order = self._order
        order.append(peer)
        place = int(rng.random() * len(order))
        order[place], order[-1] = order[-1], order[place]

    def _why_invalid(self, rumour: Alive) -> str | None:
        """Why the rumour describes an invalid or incompatible member, or None.

        A real agent fails every state exchange that contains one such entry (spec/gossip 4.4), so
        such members are kept out of the table and never passed on.
        """
        if (fault := name_fault(rumour.node)) is not None:
            return fault
        if rumour.incarnation < 1:
            return "incarnation 0 never takes effect"
        if len(rumour.addr) not in ADDRESS_SIZES:
            return f"its address has {len(rumour.addr)} bytes, expected 4 or 16"
        if len(rumour.meta) > META_SIZE_MAX:
            return f"its tags have {len(rumour.meta)} bytes, at most {META_SIZE_MAX} are possible"
        ours = self.local.versions
        return None if rumour.vsn == ours else versions_misfit(rumour.vsn, ours)

    def _drop(self, peer: Peer) -> None:
        del self._peers[peer.name]
        self.size -= _size(peer.name, peer.addr, peer.meta)
        self.version += 1

    def _leave_tombstone(self, peer: Peer) -> None:
        highest = max(peer.incarnation, self.tombstones.get(peer.name, 0))
        self.tombstones.renew(peer.name, highest)

    def _unbury(self, rumour: Alive) -> None:
        """Remove a member's tombstone, unless the rumour is below its incarnation."""
        # A member that has restarted at a lower incarnation keeps its tombstone, because rumours
        # from its earlier life can still look newer (see `_is_hearsay`).
        if rumour.incarnation >= self.tombstones.get(rumour.node, 0):
            self.tombstones.pop(rumour.node, None)

    def _is_hearsay(self, rumour: Alive, peer: Peer | None) -> bool:
        """Whether a rumour that would revive a member may be older than the member's end."""
        highest = self.tombstones.get(rumour.node)
        if highest is None:
            return False
        # n3 ends at incarnation 5, starts again at 1, and ends again. A rumour from its first life
        # now looks newer than the entry in the table.
        return peer is None or peer.incarnation < rumour.incarnation <= highest

    def _is_due_to_be_forgotten(self, peer: Peer, now: float) -> bool:
        is_gone = not peer.is_present and peer is not self.local
        return is_gone and peer.changed_at < now - self.forget_after

    def _choose_silent(self, rng: Random) -> Peer | None:
        """Return a random member that has never answered this node, if one is found quickly."""
        for _ in range(SILENT_DRAWS):
            peer = self._order[int(rng.random() * len(self._order))]
            if not peer.is_known and peer is not self.local:
                return peer
        return None


def _size(name: str, addr: bytes, meta: bytes) -> int:
    """Bytes of an entry in a state exchange, at most."""
    return ENTRY_SIZE + len(name if name.isascii() else as_bytes(name)) + len(addr) + len(meta)
