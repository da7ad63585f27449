"""`Pace`: spreads the starts of health checks over time, so that they never come in a burst.

Each start reserves a moment, and a moment is *free* if no reserved one is within a minimum gap of
it. All times are seconds on the caller's clock.
"""

from bisect import bisect_left, insort
from math import inf
from random import Random

GAPS = 0.55
"""The minimum gap between two starts, as a share of their mean distance at the highest rate. With a
larger share, there would not always be a free moment early enough."""
EARLIEST = 0.8
"""The share of its interval after which a check may start again."""


class Pace:
    """Chooses when checks start."""

    def __init__(self, rng: Random, rate: float) -> None:
        """At most `rate` checks will start per second."""
        self._gap = GAPS / rate
        self._last_first = -inf
        self._rng = rng
        self._taken: list[float] = []
        """The times of the starts that are still to come, and of the last one, ascending."""

    def first(self, now: float) -> float:
        """Return when a check starts for the first time: at the next free moment."""
        self._last_first = self._reserve(now, earliest=max(now, self._last_first), wanted=now)
        return self._last_first

    def next(self, now: float, started: float, interval: float) -> float:
        """Return when to repeat a check that began at `started`: within `interval`, if possible."""
        wanted = started + interval * self._rng.uniform(EARLIEST, 1.0)
        return self._reserve(now, earliest=now, wanted=wanted)

    def _reserve(self, now: float, *, earliest: float, wanted: float) -> float:
        """Reserve and return the last free moment from `earliest` to `wanted`, or a later one."""
        del self._taken[: bisect_left(self._taken, now - self._gap)]
        time = wanted
        while time >= earliest:
            near = self._near(time)
            if near is None:
                break
            time = near - self._gap
        if time < earliest:
            time = max(earliest, wanted)
            while (near := self._near(time)) is not None:
                time = near + self._gap
        insort(self._taken, time)
        return time

    def _near(self, time: float) -> float | None:
        """Return a reserved time that is too close to this one, or None."""
        place = bisect_left(self._taken, time)
        for other in self._taken[max(0, place - 1) : place + 1]:
            if abs(time - other) < self._gap - 1e-6:  # what rounding may take away
                return other
        return None
