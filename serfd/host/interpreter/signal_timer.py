"""`SignalTimer`: the SIGALRM timer, by which the watchdog looks at code that does not return.

A timer of the reactor cannot fire while a plugin blocks the reactor. A signal can: Python runs its
handler in the main thread, in the midst of the code that blocks. The signal even ends a wait in C
code, unless the C library resumes that wait without returning to Python. An exception that the
handler raises appears in the code that blocks.

The timer never rings if it was made outside the main thread, or while other code has the signal.
"""

import _signal  # type: ignore[import-not-found]
import math
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import ClassVar


class SignalTimer:
    """Calls a function from the signal's handler, once for each time that it is set."""

    _latest: "ClassVar[SignalTimer | None]" = None
    """The instance that was set last, and that SIGALRM is therefore for. The kernel has one such
    timer for the whole process, which in tests runs several daemons."""

    def __init__(self, ring: Callable[[FrameType | None], None]) -> None:
        """`ring` gets the stack frame that the signal has interrupted."""
        self._ring = ring
        self._delay = math.inf
        """The seconds to which the timer was set; infinite if it has rung or is off."""
        self._is_main = threading.current_thread() is threading.main_thread()
        if self._is_main and not signal.getsignal(signal.SIGALRM):
            signal.signal(signal.SIGALRM, _handle_signal)

    def set(self, seconds: float) -> None:
        """Ring after so many seconds, and not before; infinity switches the timer off."""
        # A plugin may have taken the signal. `signal.getsignal` would take ten times as long.
        if _signal.getsignal(signal.SIGALRM) is _handle_signal and self._is_main:
            SignalTimer._latest = self
            self._delay = seconds
            signal.setitimer(signal.ITIMER_REAL, 0 if seconds == math.inf else seconds)

    def set_within(self, seconds: float) -> None:
        """Ring after at most so many seconds. This makes no system call if that holds already."""
        if self._delay > seconds:
            self.set(seconds)


def _handle_signal(number: int, frame: FrameType | None) -> None:
    timer = SignalTimer._latest
    if timer is not None:
        timer._delay = math.inf
        timer._ring(frame)
