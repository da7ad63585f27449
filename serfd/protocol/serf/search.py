"""The search for members that this node knows of but does not list as alive (spec/membership 2).

It looks for failed members, and for lost ones. HashiCorp's Serf never retries a reaped member, and
tries those in its snapshot only once: after a partition longer than its reconnect_timeout, two
clusters remain, and a node that starts before the others stays alone.
"""

from collections.abc import Iterable
from typing import NamedTuple

from serfd.base.bounded import BoundedMap
from serfd.base.limits import Backoff
from serfd.config.settings import Config
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.serf.members import Members
from serfd.protocol.serf.snapshot import LOST_MAX

LOST_INTERVAL = 300.0
"""Seconds between two attempts to join lost members while others are alive, on average."""
TRIED_MAX = 8
"""Members that are tried or pinged at a time. After an outage of a whole cluster, few of the
addresses may be in use again, and this node may be the only one that knows them."""
PING_INTERVALS = 2
"""Probe intervals between two rounds of pings."""
ANSWERED_MAX = 256
"""Members that have answered a ping and are still missing, for which the next join is put off."""


class Rejoining(NamedTuple):
    """The handle of a join after a restart."""

    name: str
    address: Address


class Search:
    """Keeps one queue of members to join, and decides when the next ones are tried."""

    def __init__(
        self, context: Context, config: Config, members: Members, memberlist: Memberlist
    ) -> None:
        self._context = context
        self._members = members
        self._memberlist = memberlist
        self._interval = config.reconnect_interval
        self._ping_interval = PING_INTERVALS * config.gossip.probe_interval
        self._pauses = Backoff(first=config.gossip.probe_interval, longest=self._interval)
        self._lost: BoundedMap[str, Address] = context.sizes.mapping("lost members", LOST_MAX)
        """Of too many, those looked for longest are given up."""
        self._untried: list[str] = []
        """Of this round; the last one is next."""
        self._rejoins_left = 0
        """After a restart: how many members are still tried one after the other."""
        self._fruitless_joins: BoundedMap[str, tuple[int, float]] = context.sizes.mapping(
            "missing members that have answered", ANSWERED_MAX
        )
        """How often each was joined in vain, and when it may be joined again."""
        self._is_stopped = False
        context.call_later(self._interval, self._reconnect_due)

    # Who is looked for.

    @property
    def sought(self) -> int:
        """How many members are looked for."""
        return len(self._members.failed) + len(self._lost)

    def seek(self, name: str, address: Address) -> None:
        """Look for a member that is not listed, until it is seen or leaves."""
        self._lost.renew(name, address)
        self.plan_pings()

    def settled(self, name: str) -> None:
        """A member is alive, left or was forced to leave: it is no longer looked for."""
        self._lost.pop(name, None)
        self._fruitless_joins.pop(name, None)

    def stop(self) -> None:
        """Look for nobody any more, because this node leaves."""
        self._is_stopped = True
        self._rejoins_left = 0
        for step in (self._reconnect_due, self._pings_due):
            self._context.timers.cancel_call(step)

    # After a restart: one member after the other.

    def restarted(self, places: Iterable[tuple[str, Address]]) -> None:
        """Note the members known before the restart; `rejoin_next` tries the last one first."""
        for name, address in places:
            self.seek(name, address)
        self._untried = list(self._lost)
        self._rejoins_left = len(self._untried)

    def rejoin_next(self) -> bool:
        """Try the next member. Return whether there was one."""
        places = self._take_untried(min(1, self._rejoins_left))
        if not places:
            if not self._memberlist.contact.standing.has_met:
                self._context.log.warning("Failed to re-join any previously known node")
            return False
        self._rejoins_left -= 1
        attempt = Rejoining(*places[0])
        self._context.log.info("Attempting re-join to previously known node: %s: %s", *attempt)
        self._memberlist.join((attempt.address,), handle=attempt)
        return True

    def rejoined(self, attempt: Rejoining) -> None:
        """A member has answered. It may have restarted too, so try a few that it does not know."""
        self._context.log.info("Re-joined to previously known node: %s: %s", *attempt)
        self._rejoins_left = min(self._rejoins_left, TRIED_MAX)
        self.rejoin_next()

    # At every reconnect interval, as Serf does. This also finds members that get no UDP.

    def _reconnect_due(self) -> None:
        """Try one failed member, more often if many have failed; if alone, try several.

        Now and then try a lost member instead.
        """
        self._context.call_later(self._interval, self._reconnect_due)
        rng = self._context.rng
        failed = self._members.failed
        # The chances below give a lost member one try in `LOST_INTERVAL`, and each failed member
        # about one try in an interval from all nodes together.
        if not self._memberlist.table.anyone_else:
            self.try_several()
        elif self._lost and rng.random() < self._interval / LOST_INTERVAL:
            self._join(self._with_vacant_addresses([rng.choice(list(self._lost))]))
        elif failed and rng.random() <= self._share(len(failed)):
            self._join(self._with_addresses([rng.choice(list(failed))]))
        elif failed:
            self._context.log.debug("forgoing reconnect for random throttling")

    def try_several(self) -> None:
        """Try a few members now, in rounds of random order: each is tried once in a round."""
        places = self._take_untried(TRIED_MAX)
        if not places:
            self._untried = [*self._lost, *self._members.failed]
            self._context.rng.shuffle(self._untried)
            places = self._take_untried(TRIED_MAX)
        self._join(places)

    # Pings, which cost so little that they can be frequent: the sides of a split soon meet.

    def _pings_due(self) -> None:
        """Ping a few members, so that each gets about one ping from all nodes together."""
        rng = self._context.rng
        chosen = []
        # Hundreds of lost members are usual where machines are replaced, and they rarely return.
        lost_max = 1 if self._memberlist.table.anyone_else else TRIED_MAX
        for names, limit in ((self._members.failed, TRIED_MAX), (self._lost, lost_max)):
            # The share is rounded at random: with 0.1, this node pings in one round of ten.
            if count := min(limit, len(names), int(self._share(len(names)) + rng.random())):
                chosen += rng.sample(list(names), count)
        self._memberlist.contact.ping_absent(self._with_vacant_addresses(chosen), self._acked)
        self.plan_pings()

    def plan_pings(self) -> None:
        """Set the timer for the next round of pings, if a member is looked for."""
        if (
            self.sought
            and not self._is_stopped
            and not self._context.timers.is_set(self._pings_due)
        ):
            self._context.call_later(self._ping_interval, self._pings_due)

    def _acked(self, name: str) -> bool:
        """Begin to join a member that has answered its ping; return False if no join is due.

        After True, further answers to this round of pings are ignored.
        """
        now = self._context.now
        places = self._with_addresses([name])
        joins, again_at = self._fruitless_joins.get(name, (0, now))
        if not places or now < again_at:
            return False
        # Behind a firewall, a member may answer every ping and still never be reached over TCP.
        self._fruitless_joins.renew(name, (joins + 1, now + self._pauses.pause(joins + 1)))
        self._join(places)
        return True

    # Steps.

    def _share(self, count: int) -> float:
        """Return this node's share of `count` members, which all present ones divide."""
        return count / max(1, self._memberlist.table.present)

    def _with_addresses(self, names: Iterable[str]) -> list[tuple[str, Address]]:
        """Return those of the members that are still looked for, each with its address."""
        places = []
        for name in names:
            record = self._members.failed.get(name)
            address = self._lost.get(name) if record is None else record.peer.address
            if address is not None:
                places.append((name, address))
        return places

    def _with_vacant_addresses(self, names: Iterable[str]) -> list[tuple[str, Address]]:
        """Like `_with_addresses`, without addresses that a present member has taken over.

        A lost member with such an address is given up.
        """
        places = self._with_addresses(names)
        # Comparing ports first saves making the `address` of members that cannot match.
        ports = {address.port for _, address in places}
        table = self._memberlist.table if places else ()
        taken = {peer.address for peer in table if peer.port in ports and peer.is_present}
        for name, address in places:
            if address in taken:
                self._lost.pop(name, None)
        return [(name, address) for name, address in places if address not in taken]

    def _take_untried(self, count: int) -> list[tuple[str, Address]]:
        places: list[tuple[str, Address]] = []
        while self._untried and len(places) < count:
            places += self._with_addresses([self._untried.pop()])
        return places

    def _join(self, places: list[tuple[str, Address]]) -> None:
        if places and not self._is_stopped:
            more = f" and {len(places) - 1} others" if len(places) > 1 else ""
            self._context.log.info("attempting reconnect to %s %s%s", *places[0], more)
            self._memberlist.join([address for _, address in places], handle=None)
