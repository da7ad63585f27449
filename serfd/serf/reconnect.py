"""Reconnecting to members that failed, even after they are no longer listed (spec/serf 6.5)."""

from collections.abc import Mapping

from serfd.bounded import BoundedMap
from serfd.effects import Address
from serfd.gossip.memberlist import Memberlist
from serfd.serf.deadlines import Due, SerfContext
from serfd.serf.members import Members, Record
from serfd.serf.snapshot import LOST_MAX

LOST_INTERVAL = 300.0
"""Seconds between two attempts to reach lost members while others are alive, on average."""
ALONE_ATTEMPTS = 8
"""Members tried at a time while no other member is alive. After an outage of a whole cluster, few
of the addresses may be in use again, and this node may be the only one that knows them."""


class Reconnector:
    """Tries to reach failed members, and lost ones, which are looked for but not listed.

    A lost member failed so long ago that it was reaped, or was known before a restart. A real agent
    never tries a reaped member again, and tries those in its snapshot only once: after a partition
    longer than its reconnect_timeout, two clusters remain, and a node that starts before the others
    stays alone.
    """

    def __init__(
        self,
        context: SerfContext,
        members: Members,
        memberlist: Memberlist,
        *,
        interval: float,
        lost_max: int = LOST_MAX,
    ) -> None:
        """`interval`: seconds between two attempts.

        `lost_max`: of more lost members, those looked for longest are given up.
        """
        self._context = context
        self._members = members
        self._memberlist = memberlist
        self._interval = interval
        self._lost: BoundedMap[str, Address] = context.sizes.mapping("lost members", lost_max)
        self._round: list[str] = []
        """While no other member is alive: the names still to be tried in this round."""
        context.timers.set(Due.RECONNECT, context.time.now + interval)

    @property
    def sought(self) -> int:
        """How many members are looked for."""
        return len(self._members.failed) + len(self._lost)

    def is_lost(self, name: str) -> bool:
        """Whether a member is looked for although it is not listed."""
        return name in self._lost

    def forgotten(self, record: Record) -> None:
        """A failed member was reaped: look for it as a lost one."""
        self.seek(record.peer.name, record.peer.address)

    def seek(self, name: str, address: Address) -> None:
        """Look for a member that is not listed, until it is seen or leaves."""
        self._lost.renew(name, address)

    def settled(self, name: str) -> None:
        """A member is alive, left or was forced to leave: it is no longer looked for."""
        self._lost.pop(name, None)

    def due(self) -> None:
        """Try one failed member, more often if many have failed; if alone, try several.

        Now and then try a lost member instead.
        """
        self._context.timers.set(Due.RECONNECT, self._context.time.now + self._interval)
        failed = self._members.failed
        places = [(record.peer.name, record.peer.address) for record in failed.values()]
        if not self._memberlist.table.anyone_else:
            self._try_next_of({**self._lost, **dict(places)})
            return
        if self._lost and self._context.rng.random() < self._interval / LOST_INTERVAL:
            places = list(self._lost.items())
        elif places:
            others = len(self._members) - len(failed) - len(self._members.left)
            if self._context.rng.random() > len(failed) / max(1, others):
                self._context.log.debug("forgoing reconnect for random throttling")
                return
        if not places:
            return
        name, address = self._context.rng.choice(places)
        if name in self._lost and self._is_taken(address):
            self.settled(name)
            return
        self._context.log.info("attempting reconnect to %s %s", name, address)
        self._memberlist.join((address,), handle=None)

    def try_lost(self) -> None:
        """Try a few lost members now."""
        self._try_next_of(self._lost)

    def _try_next_of(self, places: Mapping[str, Address]) -> None:
        """Try a few members, in rounds of random order: each is tried once in a round."""
        left = [name for name in self._round if name in places]
        if not left:
            left = list(places)
            self._context.rng.shuffle(left)
        chosen, self._round = left[:ALONE_ATTEMPTS], left[ALONE_ATTEMPTS:]
        if not chosen:
            return
        more = f" and {len(chosen) - 1} others" if len(chosen) > 1 else ""
        self._context.log.info(
            "attempting reconnect to %s %s%s", chosen[0], places[chosen[0]], more
        )
        self._memberlist.join([places[name] for name in chosen], handle=None)

    def _is_taken(self, address: Address) -> bool:
        """Whether a present member has this address."""
        table = self._memberlist.table
        return any(peer.is_present and peer.address == address for peer in table)
