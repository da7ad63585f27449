"""`OutcomeNotes`: the last known state of a plugin's recent user events, for `event -wait`."""

from collections import deque
from collections.abc import Callable, Iterator

from msgspec import Struct

from serfd.agent.event_outcomes import OutcomeState
from serfd.base.bounded import BoundedMap
from serfd.events import UserEvent

NOTES_MAX = 1024
"""A plugin knows this many events for which its hook has returned, and has as many other notes."""

_RETURNED = "its hook has returned; unless it returns NotImplemented, it takes every event"


class OutcomeNote(Struct, gc=False):
    """The state of one user event."""

    event: UserEvent
    state: OutcomeState
    detail: str
    time: float
    """When the note was made, in the clock's seconds."""


class OutcomeNotes:
    """The notes of one plugin, in memory only: after a restart, nobody can vouch for them."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        """`seconds` is a monotonic clock."""
        self._seconds = seconds
        self._notes: BoundedMap[tuple[int, str, bytes], OutcomeNote] = BoundedMap(NOTES_MAX)
        # Nearly every event ends here, and a whole note would add a tenth to its CPU time.
        self._returned: deque[UserEvent] = deque(maxlen=NOTES_MAX)
        """The latest events whose hook has returned, in place of notes; `_returned_at` has when."""
        self._returned_at: deque[float] = deque(maxlen=NOTES_MAX)
        self.has_declined = False
        """Whether this instance of the plugin has returned `NotImplemented` for a user event."""

    def __iter__(self) -> Iterator[OutcomeNote]:
        """Yield the notes, those of successes by `hook_returned` first."""
        caution = "" if self.has_declined else _RETURNED
        for event, time in zip(self._returned, self._returned_at, strict=True):
            yield OutcomeNote(event, OutcomeState.HANDLED, caution, time)
        yield from self._notes.values()

    def hook_returned(self, event: object) -> None:
        """Note that a hook has handled an event, if it is a user event."""
        if type(event) is UserEvent:
            self._returned.append(event)
            self._returned_at.append(self._seconds())

    def note(self, event: object, state: OutcomeState, detail: str = "") -> None:
        """Note the state of an event, if it is a user event.

        A note of `HANDLED` is never replaced, and `NONE` (no handler) is noted only if there is no
        note yet. Other members may read `detail`, so it must not have a script's output.
        """
        if type(event) is not UserEvent:
            return
        if state is OutcomeState.IGNORED:
            self.has_declined = True
        earlier = self._notes.get(_key_of(event))
        if earlier and (earlier.state is OutcomeState.HANDLED or state is OutcomeState.NONE):
            return
        self._notes[_key_of(event)] = OutcomeNote(event, state, detail, self._seconds())

    def forget(self, event: object) -> None:
        """Remove the note of an event, if it has one."""
        if type(event) is UserEvent:
            self._notes.pop(_key_of(event), None)

    def keep(self, note: OutcomeNote) -> None:
        """Make a note the last to be evicted, because somebody is waiting for its event."""
        self._notes.renew(_key_of(note.event), note)

    def age_of(self, note: OutcomeNote) -> float:
        """Return the seconds since a note was made."""
        return self._seconds() - note.time

    def lose_runs(self) -> None:
        """Mark running posts as unknown, because the process that would report them has ended."""
        for note in self._notes.values():
            if note.state is OutcomeState.RUNNING:
                note.state = OutcomeState.UNKNOWN
                note.detail = "the plugin's process ended during the run"


def _key_of(event: UserEvent) -> tuple[int, str, bytes]:
    return event.ltime, event.wire_name, event.payload
