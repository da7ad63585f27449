"""`Pace`: spreads the starts of health checks over time, so that they never come in a burst.

Each start reserves a moment that keeps a minimum gap to all other reserved ones. All times are
seconds on the caller's clock.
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
        self._reserved_times: list[float] = []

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
        del self._reserved_times[: bisect_left(self._reserved_times, now - self._gap)]
        time = wanted
        while time >= earliest:
            near = self._too_close_to(time)
            if near is None:
                break
            time = near - self._gap
        if time < earliest:
            time = max(earliest, wanted)
            while (near := self._too_close_to(time)) is not None:
                time = near + self._gap
        insort(self._reserved_times, time)
        return time

    def _too_close_to(self, time: float) -> float | None:
        place = bisect_left(self._reserved_times, time)
        for other in self._reserved_times[max(0, place - 1) : place + 1]:
            if abs(time - other) < self._gap - 1e-6:  # what rounding may take away
                return other
        return None
