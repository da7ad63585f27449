"""The entries of a `Logbook`. Times are in seconds since 1970.

A running daemon of 0.14.0 may import today's `host/triage/` beside its own logbook, which lacks
these names. So they have a module of their own.
"""

from bisect import bisect_right
from collections.abc import Sequence
from math import inf


def arrival_time(arrivals: Sequence[tuple[int, float]], key: int) -> float | None:
    """Return when the event with this key arrived; None if that was before a restart."""
    place = bisect_right(arrivals, (key, inf))
    return arrivals[place - 1][1] if place else None
