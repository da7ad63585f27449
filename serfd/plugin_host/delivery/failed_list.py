"""`FailedList`: a plugin's failed events, which stay in sight until somebody has seen to them.

A flood of one failure, such as a filter that exits with 1 all day, must not push out the deploy
that waits for its retry. So a full list gives up the rows that matter least, and counts them.
"""

from collections import Counter
from collections.abc import Hashable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from itertools import chain
from typing import override

from serfd.events import MemberEvent, ServiceEvent, UserEvent
from serfd.plugin_host.delivery.row import Logged, Row, UnqueuedEvent, identity_of, subject_of

FAILED_MAX = 256
FAILED_SIZE_MAX = 1 << 20
"""The most failed rows, and roughly the most bytes of their events, unless there is only one."""
SILENT_MAX = 10
"""The most rows with `Row.is_silent` for events, and as many for work that has no row."""


class FailedList(Mapping[Hashable, Row]):
    """Keeps the failed rows by `identity_of`, the oldest first, and within the limits.

    A row stays here while it is retried. The list changes no row; `Table` keeps it in step with the
    store.
    """

    def __init__(self) -> None:
        self._rows: dict[Hashable, Row] = {}
        self._size = 0
        self.forgotten = 0
        """The rows that have made room."""
        self.evicted = 0
        """Those of them that nothing had replaced, since an operator last skipped all."""
        self.evicted_unsorted = 0
        """Those that had `Listing.awaits_plugin`, and so may or may not count as `evicted`."""

    def __getitem__(self, identity: Hashable) -> Row:
        return self._rows[identity]

    def __iter__(self) -> Iterator[Hashable]:
        return iter(self._rows)

    def __len__(self) -> int:
        return len(self._rows)

    @override
    def values(self) -> ValuesView[Row]:
        return self._rows.values()

    @override
    def items(self) -> ItemsView[Hashable, Row]:
        return self._rows.items()

    def row_of(self, event: Logged) -> Row | None:
        """Return the row of an event that is listed."""
        return self._rows.get(identity_of(event)) if self._rows else None

    def is_last(self, identity: Hashable) -> bool:
        """Return whether this is the newest row of a list that has any."""
        return identity == next(reversed(self._rows))

    def add(self, row: Row) -> None:
        """List a row last, or in the place of the one that its event has already."""
        identity = identity_of(row.event)
        if earlier := self._rows.get(identity):
            self._size -= size_of(earlier.event)
        self._rows[identity] = row
        self._size += size_of(row.event)

    def restore(self, rows: Iterable[Row]) -> None:
        """List the rows that the store has already, before all others."""
        # The list outlasts a plugin that a reload removes and adds again.
        self._rows = {identity_of(row.event): row for row in rows} | self._rows
        self._size = sum(size_of(row.event) for row in self._rows.values())

    def move_to_end(self, row: Row) -> None:
        """Make a listed row the newest."""
        identity = identity_of(row.event)
        self._rows[identity] = self._rows.pop(identity)

    def remove(self, row: Row) -> None:
        """Take a listed row off the list."""
        del self._rows[identity_of(row.event)]
        self._size -= size_of(row.event)

    # The limits.

    def fits(self, *, beyond_limit: int) -> bool:
        """Return whether the list is too long by at most this many rows."""
        return len(self._rows) <= FAILED_MAX + beyond_limit

    def trim(self) -> list[Row]:
        """Remove rows until the limits hold, and return them."""
        rows = self._rows.values()
        silent = [row for row in rows if row.is_silent]
        silent_unqueued = [row for row in silent if type(row.event) is UnqueuedEvent]
        silent_events = [row for row in silent if type(row.event) is not UnqueuedEvent]
        gone = silent_unqueued[:-SILENT_MAX] + silent_events[:-SILENT_MAX]
        for row in gone:
            self.remove(row)
        while len(rows) > FAILED_MAX or (self._size > FAILED_SIZE_MAX and len(rows) > 1):
            unqueued = (row for row in rows if type(row.event) is UnqueuedEvent)
            superseded = (row for row in rows if row.listing.is_superseded)
            least_wanted = next(chain(unqueued, superseded, self._commonest()))
            self.remove(least_wanted)
            self.count_evicted([least_wanted])
            gone.append(least_wanted)
        return gone

    def count_evicted(self, rows: Iterable[Row]) -> None:
        """Count failed rows for which the list has no room."""
        for row in rows:
            self.forgotten += 1
            may_need_nothing = row.is_silent or type(row.event) is UnqueuedEvent
            if row.listing.awaits_plugin:
                self.evicted_unsorted += 1
            elif not (may_need_nothing or row.listing.is_superseded):
                self.evicted += 1

    def _commonest(self) -> Iterator[Row]:
        """Yield the failures of a flood. They make room, so that it ends no other warning."""
        sorts = {row: _sort_of(row) for row in self._rows.values()}
        [(commonest, _)] = Counter(sorts.values()).most_common(1)
        yield from (row for row, sort in sorts.items() if sort == commonest)


def size_of(event: Logged) -> int:
    """Return roughly the bytes that a failed event takes."""
    match event:
        case UserEvent():
            return 64 + len(event.name) + len(event.payload) * 4 // 3
        case MemberEvent():
            members = (*event.members, *event.before)
            return sum(200 + len(str(it.tags)) + 300 * len(it.services) for it in members)
        case ServiceEvent():
            return 1000 * len(event.changes)
        case _:
            return 0


def _sort_of(failed: Row) -> tuple[str, str]:
    listing = failed.listing
    if listing.awaits_plugin and type(failed.event) is UserEvent:  # any name may have a handler
        return listing.cause, f"user:{failed.event.name}"
    return listing.cause, subject_of(failed)
