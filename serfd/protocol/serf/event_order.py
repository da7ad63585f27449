"""`EventOrder`: puts user events in the order of their Lamport times (spec/serf 8).

Gossip may bring events in any order. A time without an event shows that one is missing. But n1 and
n2 may both use the time 7, and then the event of n1 hides that the event of n2 is missing. So an
event also names the one that its sender has sent before, and waits for that.
"""

from collections.abc import Callable
from math import inf

from serfd.events import UserEvent
from serfd.protocol.serf.handled import time_of

HELD_MAX = 4096
"""Lamport times whose events are held back; with so many, the missing ones are given up."""


class EventOrder:
    """Holds an event back only while an earlier one is missing, or may be."""

    __slots__ = ("_awaited", "_gave_up", "_held", "_last_released", "is_paused")

    def __init__(self, *, gave_up: Callable[[range], None] = lambda _: None) -> None:
        """`gave_up` gets each run of times that `give_up` passes without an event."""
        self._gave_up = gave_up
        self._last_released: int | None = None
        self._held: dict[int, list[UserEvent]] = {}
        self._awaited: dict[bytes, int] = {}
        """By digest, the times of the missing events that held ones name."""
        self.is_paused = False
        """Whether all events are held back. Call `release` after ending that."""

    @property
    def missing(self) -> int | None:
        """The first Lamport time for which events are held back; None if no event is missing."""
        if not self._held:
            return None
        return min((self.last + 1, *self._awaited.values()))

    @property
    def hidden_gap(self) -> float:
        """The first time that lacks an event although it has another, or infinity."""
        times = self._awaited.values()
        return min((time for time in times if time <= self.last or time in self._held), default=inf)

    def held_times(self) -> int:
        return len(self._held)

    @property
    def last(self) -> int:
        """The latest Lamport time whose events were released; 0 if none were."""
        return self._last_released or 0

    @property
    def newest(self) -> int:
        """The latest Lamport time of the events that are held back; there must be one."""
        return max(self._held)

    def wait_for(self, digest: bytes) -> None:
        """Hold back the events that are later than the one with this digest, until it `arrived`."""
        if len(self._awaited) < HELD_MAX:
            self._awaited[digest] = time_of(digest)

    def arrived(self, digest: bytes) -> None:
        """Note the digest of the event that `take` is about to get."""
        self._awaited.pop(digest, None)

    def start_after(self, ltime: int) -> list[UserEvent]:
        """Expect no events up to `ltime`. Return the events that were held back for them."""
        due = [event for time in sorted(self._held) if time <= ltime for event in self._pop(time)]
        self._last_released = max(self.last, ltime)
        self._await_only_after(ltime)
        return due + self.release()

    def take(self, event: UserEvent, *, has_more: bool = False) -> list[UserEvent]:
        """Take in an event. Return the events that are due now, in order.

        With `has_more`, it is one of a sorted list. Later events wait for the rest of that list,
        after which the caller must call `release`.
        """
        is_due = self._is_due(event.ltime)
        if is_due and not self._held:
            self._last_released = max(self.last, event.ltime)
            return [event]
        self._held.setdefault(event.ltime, []).append(event)
        if len(self._held) >= HELD_MAX:
            return self.give_up(self.newest)
        if has_more:
            return self.release(up_to=event.ltime)
        return self.release() if is_due else []

    def give_up(self, ltime: int) -> list[UserEvent]:
        """Wait no longer for missing events before `ltime`. Return the events that are due now."""
        due: list[UserEvent] = []
        for time in sorted(self._held):
            if time > ltime:
                break
            if self._last_released is not None and time > self.last + 1:
                self._gave_up(range(self.last + 1, time))
            due += self._pop(time)
        self._await_only_after(ltime - 1)
        return due + self.release()

    def release(self, up_to: float = inf) -> list[UserEvent]:
        """Return the held events before which none is missing."""
        due: list[UserEvent] = []
        for time in sorted(self._held):
            if time > up_to or not self._is_due(time):
                break
            due += self._pop(time)
        return due

    def _is_due(self, ltime: int) -> bool:
        if self.is_paused or (self._awaited and ltime > min(self._awaited.values())):
            return False
        # Before the first event there is no gap to tell. An event that is no later than the last
        # one shares its time with another, or is late.
        return self._last_released is None or ltime <= self._last_released + 1

    def _pop(self, ltime: int) -> list[UserEvent]:
        self._last_released = max(self.last, ltime)
        return self._held.pop(ltime)

    def _await_only_after(self, ltime: int) -> None:
        self._awaited = {digest: time for digest, time in self._awaited.items() if time > ltime}
