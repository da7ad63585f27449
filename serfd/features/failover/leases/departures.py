"""`Departures`: since when the voters of a lease that have left the cluster have been gone.

Say the quorum is 2 of 3. n2 restarts after a crash, and then n1 leaves. n2 may have forgotten a
request, so a new holder would normally need the votes of all three. But n1 stopped the resource
before it left, and n2 and n3 remember all that has happened since, so their votes suffice.
`grants.would_know_holder` decides that from the `times` kept here. Without them, nobody could take
the resource until all that n2 may have forgotten has expired.
"""

from collections.abc import Callable, Collection

from msgspec import Struct

from serfd.events import Member, Status


class Departures(Struct, eq=False):
    """Remembers the latest former voters of one lease."""

    _find_member: Callable[[str], Member | None]
    _voted_until: dict[str, float] = {}

    def update_former_voters(
        self, now: float, before: Collection[str], after: Collection[str], *, most: int
    ) -> None:
        """Record a change of the voters, and keep the `most` latest former ones."""
        last = self._voted_until | dict.fromkeys(before, now)
        former = sorted(last.keys() - after, key=lambda name: (last[name], name))
        self._voted_until = {name: last[name] for name in former[-most:]}

    def times(self) -> tuple[float, ...]:
        """Return when each former voter that has left was last a voter."""
        members = filter(None, map(self._find_member, self._voted_until))
        return tuple(
            self._voted_until[member.name] for member in members if member.status is Status.LEFT
        )
