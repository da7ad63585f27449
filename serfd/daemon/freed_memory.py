"""Gives memory that the daemon has freed back to the operating system.

Python takes large objects from `malloc`, and glibc keeps their pages when they are freed, unless
they are at the very end of its heap. So without this module a daemon would stay as large as it was
at its busiest moment, such as a reload or a burst of state exchanges.
"""

import ctypes
from typing import Any

from twisted.internet.task import LoopingCall

TRIM_INTERVAL = 7.5
"""Seconds between two returns, each of which takes less than a millisecond. A daemon takes part in
a state exchange every 15 s on average, and would have touched most of the pages again after one."""


def keep_returning(reactor: Any) -> None:
    """Return the free pages regularly while the reactor runs, if the C library is glibc."""
    if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        trimming = LoopingCall(trim, ctypes.c_size_t(0))
        trimming.clock = reactor
        _ = trimming.start(TRIM_INTERVAL, now=False)
