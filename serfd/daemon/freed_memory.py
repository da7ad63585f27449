"""Gives memory that the daemon no longer needs back to the operating system.

Python takes large objects from `malloc`, and glibc keeps their pages when they are freed, unless
they are at the very end of its heap. So without this module a daemon would stay as large as it was
at its busiest moment, such as a reload or a burst of state exchanges.
"""

import ctypes
import gc
from typing import Any

from twisted.internet.task import LoopingCall

TRIM_INTERVAL = 7.5
"""Seconds between two returns, each of which takes less than a millisecond. A daemon takes part in
a state exchange every 15 s on average, and would have touched most of the pages again after one."""

_M_ARENA_MAX = -8
"""The parameter of glibc's `mallopt` that limits the number of heaps."""


def keep_returning(reactor: Any) -> None:
    """Return the free pages regularly while the reactor runs, if the C library is glibc.

    Call this before the first thread starts. All threads then share one heap, because glibc does
    not trim the end of a thread's own heap. Python runs only one thread at a time anyway.
    """
    library = ctypes.CDLL(None)
    if (trim := getattr(library, "malloc_trim", None)) is not None:
        library.mallopt(_M_ARENA_MAX, 1)
        trimming = LoopingCall(trim, ctypes.c_size_t(0))
        trimming.clock = reactor
        _ = trimming.start(TRIM_INTERVAL, now=False)


def free_replaced_plugins(reactor: Any) -> None:
    """Free the plugins that a reload has replaced, as soon as the reload has let go of them.

    A plugin and its timers refer to each other, so only a full garbage collection frees them.
    Python may wait several reloads for one, and would keep the data of all these plugins.
    """
    reactor.callLater(0, gc.collect)
