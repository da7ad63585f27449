"""`Lag`: whether this node's timers keep being late, as when its host is short of CPU time.

Then others probably are too, because a wave of failures makes work for all survivors at once. A
node that lags sends fewer of the packets that can wait (spec/heartbeats 6).
"""

from collections import deque

SAMPLES = 3
"""The latest timers, whose median delay counts. So a single stall is no lag."""
LAG_MIN, LAG_MAX = 0.01, 0.2
"""Seconds. A shorter delay is no lag, and a longer one slows the node down no further."""


class Lag:
    """The delay of the latest timers."""

    def __init__(self) -> None:
        self._delays = deque([0.0] * SAMPLES, SAMPLES)
        self.seconds = 0.0
        """0 unless the node lags."""

    def note(self, delay: float) -> None:
        """A timer has fired so many seconds after its time."""
        self._delays.append(delay)
        if self.seconds or delay >= LAG_MIN:
            median = sorted(self._delays)[SAMPLES // 2]
            self.seconds = min(median, LAG_MAX) if median >= LAG_MIN else 0.0
