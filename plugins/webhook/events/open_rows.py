"""`OpenRows`: with `once`, keeps the row of an event open until some member has posted it.

The host stores open rows. So every member that has the event can still post it after a restart,
whichever of them was the reporter.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from serfd.hooks import BoundedMap, UserEvent

from ..taken_row import NO_NEWS, POSTED, Ending, TakenRow
from .ledger import ENTRIES_MAX, LedgerEntry, Stage, digest_of

_AWAITED = "a member to post it"
_ELSEWHERE = Ending("elsewhere")
_ENDINGS = {
    Stage.DONE: _ELSEWHERE,
    Stage.IGNORED: Ending("unknown", "no member has reported the post"),
}
"""For a user event that this node has not posted."""


class OpenRows:
    """A user event's row has one entry in the ledger; a change's has one for each subject."""

    def __init__(self, kept: Mapping[bytes, Any]) -> None:
        """`kept` is what the method of that name returned before a reload."""
        self._of_user_events: dict[bytes, list[TakenRow]] = {}
        """By digest."""
        self._of_changes: dict[LedgerEntry, list[tuple[TakenRow, Sequence[LedgerEntry]]]] = {}
        """The rows with all their entries, under one entry that is still open."""
        self._endings: BoundedMap[bytes, Ending] = BoundedMap(ENTRIES_MAX)
        """By digest, how this node's posts of user events have ended, until their rows learn it."""
        for digest, fields in kept.items():
            self._endings[digest] = Ending(*fields)

    def kept(self) -> dict[bytes, Any]:
        """Forget the rows, which the host delivers again, and return what a successor needs."""
        self._of_user_events.clear()
        self._of_changes.clear()
        return {digest: tuple(ending) for digest, ending in self._endings.items()}

    def add_user_event(self, row: TakenRow, event: UserEvent, entry: LedgerEntry | None) -> None:
        """Finish or detach the row of a user event, whose entry is None if it is retired."""
        digest = digest_of("user", event)
        if entry is not None and entry.is_open:
            self._of_user_events.setdefault(digest, []).append(row)
            row.detach(_AWAITED)
        else:
            stage = Stage.DONE if entry is None else entry.stage
            row.finish(self._endings.pop(digest, _ENDINGS[stage]))

    def add_change(self, row: TakenRow, entries: Sequence[LedgerEntry]) -> None:
        """Finish or detach the row of a change."""
        if awaited := next((entry for entry in entries if entry.is_open), None):
            self._of_changes.setdefault(awaited, []).append((row, entries))
            row.detach(_AWAITED)
        else:
            row.finish(_ending_of_change(entries))

    def user_event_ended(self, event: UserEvent, ending: Ending) -> None:
        """Pass on how this node's post of a user event has ended."""
        digest = digest_of("user", event)
        if digest not in self._of_user_events:
            self._endings[digest] = ending
        for row in self._of_user_events.pop(digest, ()):
            row.finish(ending)

    def closed(self, entry: LedgerEntry) -> None:
        """Finish the rows that have waited only for this entry, which is no longer open."""
        if self._of_user_events:
            for row in self._of_user_events.pop(entry.digest, ()):
                row.finish(_ENDINGS[entry.stage])
        for row, entries in self._of_changes.pop(entry, ()):
            self.add_change(row, entries)


def _ending_of_change(entries: Sequence[LedgerEntry]) -> Ending:
    """A post that was given up is listed by itself, since it may combine several rows."""
    states = {entry.own_result for entry in entries if entry.stage is Stage.DONE}
    if not states or not states <= {POSTED.state, ""}:
        return NO_NEWS
    return POSTED if POSTED.state in states else _ELSEWHERE
