"""`OutcomeNotes`: the last known state of a plugin's recent user events, for `event -wait`."""

from collections import OrderedDict
from collections.abc import Callable, Iterator

from msgspec import Struct

from serfd.agent.event_outcomes import OutcomeState
from serfd.events import UserEvent

NOTES_MAX = 1024
"""A plugin has notes on this many user events, and forgets the oldest first."""

_HANDLED = OutcomeState.HANDLED
_NONE = OutcomeState.NONE


class OutcomeNote(Struct, gc=False):
    """The state of one user event."""

    event: UserEvent
    state: OutcomeState
    detail: str
    time: float
    """When the note was made, in the clock's seconds."""


class OutcomeNotes:
    """Is kept in memory only: after a restart, nobody can vouch for an earlier run."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        """`seconds` is a monotonic clock."""
        self._seconds = seconds
        # Each user event passes here, and a `BoundedMap` would double the cost.
        self._notes: OrderedDict[tuple[int, str, bytes], OutcomeNote] = OrderedDict()

    def __iter__(self) -> Iterator[OutcomeNote]:
        return iter(self._notes.values())

    def note(self, event: object, state: OutcomeState, detail: str = "") -> None:
        """Note the state of an event, if it is a user event.

        A success stays, and `NONE` replaces nothing. Other members may read `detail`, so it must
        not have a script's output.
        """
        if type(event) is not UserEvent:
            return
        notes = self._notes
        key = event.ltime, event.name, event.payload
        note = OutcomeNote(event, state, detail, self._seconds())
        earlier = notes.setdefault(key, note)
        if len(notes) > NOTES_MAX:
            notes.popitem(last=False)
        if earlier is not note and earlier.state is not _HANDLED and state is not _NONE:
            notes[key] = note

    def keep(self, event: UserEvent) -> None:
        """Let an event's note be the last to make room, because somebody is waiting for it."""
        self._notes.move_to_end((event.ltime, event.name, event.payload))

    def age_of(self, note: OutcomeNote) -> float:
        """Return the seconds since a note was made."""
        return self._seconds() - note.time

    def lose_runs(self) -> None:
        """Note that the process has ended which would have reported the end of running scripts."""
        for note in self:
            if note.state is OutcomeState.RUNNING:
                note.state = OutcomeState.UNKNOWN
                note.detail = "the plugin's process ended during the run"
