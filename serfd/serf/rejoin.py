"""Rejoining after a restart: members known before are tried, one after the other."""

from collections.abc import Callable
from typing import NamedTuple

from serfd.effects import Address
from serfd.gossip.memberlist import Memberlist
from serfd.serf.deadlines import Due, SerfContext

SPARE_ATTEMPTS = 8
"""Members that are still tried after one has answered, if nobody knows of them."""


class Rejoining(NamedTuple):
    """The handle of a join with one of these members."""

    name: str
    address: Address


class Rejoin:
    """Joins known members until one answers, and then a few that it does not know.

    If none does, `Reconnector` goes on trying them from time to time.
    """

    def __init__(
        self, context: SerfContext, memberlist: Memberlist, is_lost: Callable[[str], bool]
    ) -> None:
        self._context = context
        self._memberlist = memberlist
        self._is_lost = is_lost
        self._places: list[tuple[str, Address]] = []
        self._spare: int | None = None
        """The attempts that remain; None until a member has answered."""

    def start(self, places: list[tuple[str, Address]]) -> None:
        """Join these members, the last one first."""
        self._places = places
        if places:
            self._context.timers.set(Due.REJOIN, self._context.time.now)

    def stop(self) -> None:
        """Join no further member."""
        self._places.clear()

    def try_next(self) -> bool:
        """Try the next member. Return whether there was one."""
        if self._spare is not None:
            # The member that answered may have restarted too, and know nobody else.
            self._places = [place for place in self._places if self._is_lost(place[0])]
            self._spare -= 1
            if self._spare < 0 or not self._places:
                return False
        if not self._places:
            self._context.log.warning("Failed to re-join any previously known node")
            return False
        name, address = self._places.pop()
        self._context.log.info("Attempting re-join to previously known node: %s: %s", name, address)
        self._memberlist.join((address,), handle=Rejoining(name, address))
        return True

    def succeeded(self, handle: Rejoining) -> None:
        """A member answered."""
        self._context.log.info("Re-joined to previously known node: %s: %s", *handle)
        if self._spare is None:
            self._spare = SPARE_ATTEMPTS
        self.try_next()
