"""`FreedMemory`: gives memory that the daemon no longer needs back to the operating system.

Python takes large objects from `malloc`, and glibc keeps their pages when they are freed, unless
they are at the very end of its heap. So without this module a daemon would stay as large as it was
at its busiest moment, such as a reload or a burst of state exchanges.
"""

import ctypes
import gc
from typing import Any

from serfd.system.timer import Timer

TRIM_INTERVAL = 60.0
"""The most seconds between two returns of free pages. Each takes less than a millisecond."""
TRIM_DELAY = 0.5
"""Seconds from work that is known to need large buffers to the next return. A burst of such work
shares one return."""

_M_ARENA_MAX = -8
"""The parameter of glibc's `mallopt` that limits the number of heaps."""


class FreedMemory:
    """Returns the heap's free pages while the reactor runs, if the C library is glibc."""

    def __init__(self, reactor: Any) -> None:
        """Change nothing in the process until `start`."""
        self._reactor = reactor
        self._timer = Timer(reactor, self._trim)
        self._library = ctypes.CDLL(None)

    def start(self) -> None:
        """Begin to return free pages. Call this before the first thread starts.

        All threads then share one heap, because glibc does not trim the end of a thread's own heap.
        Python runs only one thread at a time anyway.
        """
        if hasattr(self._library, "malloc_trim"):
            self._library.mallopt(_M_ARENA_MAX, 1)
            self._timer.set(TRIM_INTERVAL)

    def return_soon(self) -> None:
        """Bring the next return forward, because large buffers have just been freed."""
        if self._timer.is_set:
            self._timer.set_within(TRIM_DELAY)

    def free_replaced_plugins(self) -> None:
        """Free the plugins that a reload has replaced, as soon as the reload has let go of them.

        A plugin and its timers refer to each other, so only a full garbage collection frees them.
        Python may wait several reloads for one, and would keep the data of all these plugins.
        """
        self._reactor.callLater(0, gc.collect)
        self.return_soon()

    def _trim(self) -> None:
        self._library.malloc_trim(ctypes.c_size_t(0))
        self._timer.set(TRIM_INTERVAL)
