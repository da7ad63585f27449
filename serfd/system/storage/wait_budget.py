"""`WaitBudget`: limits how long the reactor blocks while it waits for a thread's write.

If the caller waits until a write has ended, the write survives a kill of the process, and precedes
whatever the caller does next. That is worth some microseconds, but not a stall.
"""

from collections.abc import Callable
from time import monotonic

WAIT_MAX = 0.05
"""The most seconds of one wait, as for a line of the log or a plugin's stored event."""
SHARE_MAX = 0.1
"""The largest share of its time that the reactor spends waiting with one `WaitBudget`."""


class WaitBudget:
    """A budget of real seconds to wait, which refills like a token bucket."""

    def __init__(self, seconds: Callable[[], float] = monotonic) -> None:
        self._seconds = seconds
        self._left = WAIT_MAX
        self._at = seconds()

    def wait(self, until_done: Callable[[float], bool]) -> bool:
        """Call a function with the seconds for which it may block, and return its result."""
        began = self._seconds()
        allowed = min(WAIT_MAX, self._left + (began - self._at) * SHARE_MAX)
        try:
            return until_done(allowed)
        finally:
            self._at = self._seconds()
            self._left = max(0.0, allowed - (self._at - began))
