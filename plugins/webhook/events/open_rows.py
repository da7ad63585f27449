"""`OpenRows`: with `once`, keeps the row of an event open until some member has posted it.

The host stores open rows. So every member that has the event can still post it after a restart,
whichever of them was the reporter.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from serfd.hooks import BoundedMap, UserEvent
from serfd.hooks._bundled import Continued, WorkEnding

from ..event_row import NO_NEWS, POSTED, Ending
from .ledger import ENTRIES_MAX, LedgerEntry, Stage, digest_of

type _Rest = Deferred[WorkEnding]
"""Stands for a row that is open outside its lane, and ends it."""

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
        self._of_user_events: dict[bytes, list[_Rest]] = {}
        """By digest."""
        self._of_changes: dict[LedgerEntry, list[tuple[_Rest, Sequence[LedgerEntry]]]] = {}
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

    def add_user_event(self, event: UserEvent, entry: LedgerEntry | None) -> WorkEnding | Continued:
        """Return the ending of the row of a user event, whose entry is None if it is retired."""
        digest = digest_of("user", event)
        if entry is not None and entry.is_open:
            rest: _Rest = Deferred()
            self._of_user_events.setdefault(digest, []).append(rest)
            return Continued(_AWAITED, rest)
        stage = Stage.DONE if entry is None else entry.stage
        return self._endings.pop(digest, _ENDINGS[stage]).for_row()

    def add_change(self, entries: Sequence[LedgerEntry]) -> WorkEnding | Continued:
        """Return the ending of the row of a change."""
        if not any(entry.is_open for entry in entries):
            return _ending_of_change(entries).for_row()
        rest: _Rest = Deferred()
        self._follow_change(rest, entries)
        return Continued(_AWAITED, rest)

    def user_event_ended(self, event: UserEvent, ending: Ending) -> None:
        """Pass on how this node's post of a user event has ended."""
        digest = digest_of("user", event)
        if digest not in self._of_user_events:
            self._endings[digest] = ending
        for rest in self._of_user_events.pop(digest, ()):
            rest.callback(ending.for_row())

    def closed(self, entry: LedgerEntry) -> None:
        """End the rows that have waited only for this entry, which is no longer open."""
        if self._of_user_events:
            for rest in self._of_user_events.pop(entry.digest, ()):
                rest.callback(_ENDINGS[entry.stage].for_row())
        for rest, entries in self._of_changes.pop(entry, ()):
            self._follow_change(rest, entries)

    def _follow_change(self, rest: _Rest, entries: Sequence[LedgerEntry]) -> None:
        if awaited := next((entry for entry in entries if entry.is_open), None):
            self._of_changes.setdefault(awaited, []).append((rest, entries))
        else:
            rest.callback(_ending_of_change(entries).for_row())


def _ending_of_change(entries: Sequence[LedgerEntry]) -> Ending:
    """A post that was given up is listed by itself, since it may combine several rows."""
    states = {entry.own_result for entry in entries if entry.stage is Stage.DONE}
    if not states or not states <= {POSTED.state, ""}:
        return NO_NEWS
    return POSTED if POSTED.state in states else _ELSEWHERE
