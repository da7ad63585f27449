"""`Patience`: waiting for a thread's write only while that costs next to nothing.

A write that the caller has seen end survives a kill, and comes before all that follows from it.
That is worth some microseconds, but not a stall.
"""

from collections.abc import Callable
from time import monotonic

WAIT_MAX = 0.05
"""Seconds for which the reactor waits for a line of the log or a change of a durable mailbox."""
SHARE_MAX = 0.1
"""The share of its time that the reactor spends on each of these two kinds of waiting."""


class Patience:
    """A supply of real seconds to wait, which is used up and grows back."""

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
