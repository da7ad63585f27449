"""The timers of a state machine.

A timer is a key with a deadline. Setting a timer again moves it. In `TimedCalls`, that key is a
method with its arguments.
"""

from collections.abc import Callable, Hashable
from heapq import heappop, heappush
from typing import Any

SLICE_GAP = 0.001
"""Seconds between the slices into which long work is split, so that the reactor can run between."""
BLANKS_MAX = 60
"""Entries of moved and cancelled timers that may stay, besides one for each timer that is set."""


class Timers[TimerT: Hashable]:
    """A heap of deadlines in monotonic seconds.

    Timers with the same deadline fire in the order in which they were set.
    """

    __slots__ = ("_entries", "_heap", "_order", "earliest")

    def __init__(self) -> None:
        # Entries are lists [deadline, order, timer]: when a timer is moved or cancelled, it is
        # replaced with None, and the entry stays until it reaches the top of the heap.
        self._heap: list[list[Any]] = []
        self._entries: dict[TimerT, list[Any]] = {}
        self._order = 0
        self.earliest: float | None = None
        """The earliest deadline, or None if no timer is set. Only this class assigns it."""

    def __len__(self) -> int:
        """Return the number of timers that are set."""
        return len(self._entries)

    @property
    def places(self) -> int:
        """The size of the heap, including the entries that moved and cancelled timers left."""
        return len(self._heap)

    def __contains__(self, timer: TimerT) -> bool:
        """Return whether this timer is set."""
        return timer in self._entries

    def set(self, timer: TimerT, deadline: float) -> None:
        """Let `timer` fire at `deadline`. A timer that is already set is moved."""
        held = self._entries.get(timer)
        self._order += 1
        entry = self._entries[timer] = [deadline, self._order, timer]
        heappush(self._heap, entry)
        if held is None:
            self.earliest = self._heap[0][0]
        else:
            held[2] = None
            self._remove_blanks()

    def cancel(self, timer: TimerT) -> None:
        """Remove `timer`, if it is set."""
        held = self._entries.pop(timer, None)
        if held is not None:
            held[2] = None
            self._remove_blanks()

    def deadline(self, timer: TimerT) -> float | None:
        """Return when `timer` will fire, or None if it is not set."""
        held = self._entries.get(timer)
        return held[0] if held else None

    def pop_due(self, now: float) -> TimerT | None:
        """Remove and return the earliest timer that is due at `now`, or None if none is due."""
        if self.earliest is None or self.earliest > now:
            return None
        timer: TimerT = heappop(self._heap)[2]
        del self._entries[timer]
        self._remove_blanks()
        return timer

    def _remove_blanks(self) -> None:
        """Remove the blank entries at the top of the heap, and all of them when they prevail.

        Otherwise a timer that is moved forever would grow the heap.
        """
        heap = self._heap
        while heap and heap[0][2] is None:
            heappop(heap)
        self.earliest = heap[0][0] if heap else None
        if len(heap) > 2 * len(self._entries) + BLANKS_MAX:
            self._heap = sorted(self._entries.values())


class TimedCalls(Timers[tuple[Callable[..., object], tuple[Any, ...]]]):
    """The calls that the components of one layer have asked for. This class reads no clock.

    A method and its arguments identify a call. So pass a bound method: a new lambda or partial
    equals no earlier one, and would neither move nor cancel it.
    """

    __slots__ = ()

    def call_at[*Args](
        self, deadline: float, method: Callable[[*Args], None], *args: *Args
    ) -> None:
        """Have `call_due` make this call at `deadline`. If the call is set already, move it."""
        self.set((method, args), deadline)

    def cancel_call[*Args](self, method: Callable[[*Args], None], *args: *Args) -> None:
        """Remove this call, if it is set."""
        self.cancel((method, args))

    def is_set[*Args](self, method: Callable[[*Args], None], *args: *Args) -> bool:
        """Return whether this call is still to come."""
        return (method, args) in self._entries

    def time_of[*Args](self, method: Callable[[*Args], None], *args: *Args) -> float | None:
        """Return when this call is due, or None if it is not set."""
        return self.deadline((method, args))

    def call_due(self, now: float) -> None:
        """Make the calls that are due at `now` in order, also those that they set for `now`."""
        while (call := self.pop_due(now)) is not None:
            method, args = call
            method(*args)
