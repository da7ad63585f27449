"""Measures the time for which the machine has kept the main thread from running.

A call that takes long may have computed or waited, which is its own doing. But the process may also
have been preempted on a busy host, throttled by a CPU quota, or stopped by a signal. A full garbage
collection counts as such time too: it examines the whole daemon, whichever call it interrupts.
"""

import gc
import os
import resource
import signal
import time
from functools import cache
from typing import NamedTuple


class Reading(NamedTuple):
    """The main thread's counters at one moment. Times are in seconds."""

    at: float
    on_cpu: float
    queued: float
    """For how long it was ready to run, and got no CPU."""
    sleeps: int
    """How often it has given up the CPU to wait for something."""
    continuations: int
    """How often the process has received SIGCONT."""
    collecting: float = 0.0
    """The CPU time of all full garbage collections so far."""


class _FullCollections:
    """Adds up the CPU time of the garbage collections of the oldest generation."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._began = 0.0

    def follow(self) -> None:
        if self._note not in gc.callbacks:
            gc.callbacks.append(self._note)

    def _note(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] == 2:
            if phase == "start":
                self._began = time.thread_time()
            else:
                self.seconds += time.thread_time() - self._began


_FULL_COLLECTIONS = _FullCollections()


class OffCpu:
    """Reads the kernel's counters. Only the main thread may use it."""

    _continuations = 0

    def __init__(self, precision: float) -> None:
        """Count SIGCONT from now on, unless other code handles that signal.

        A reading is used again for `precision` seconds, since each costs three system calls.
        """
        self._precision = precision
        if not signal.getsignal(signal.SIGCONT):
            signal.signal(signal.SIGCONT, OffCpu._continued)
            signal.siginterrupt(signal.SIGCONT, False)  # noqa: FBT003 - positional only
        _FULL_COLLECTIONS.follow()
        self._latest = self._read()

    def reading(self, now: float) -> Reading:
        """Return a reading that is at most `precision` seconds older than the monotonic `now`."""
        if now - self._latest.at > self._precision:
            self._latest = self._read()
        return self._latest

    def seconds_since(self, before: Reading) -> float:
        """Return for how many seconds since a reading the thread was kept from running."""
        self._latest = self._read()
        return seconds_between(before, self._latest) + self._latest.collecting - before.collecting

    def computed_since(self, before: Reading) -> float:
        """Return the seconds of CPU from a reading to the latest one, without full collections."""
        after = self._latest
        return (after.on_cpu - before.on_cpu) - (after.collecting - before.collecting)

    def _read(self) -> Reading:
        sleeps = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
        counters = _queued(), sleeps, OffCpu._continuations, _FULL_COLLECTIONS.seconds
        return Reading(time.monotonic(), time.thread_time(), *counters)

    @staticmethod
    def _continued(number: int, frame: object) -> None:
        OffCpu._continuations += 1


def seconds_between(before: Reading, after: Reading) -> float:
    """Return for how many seconds between two readings the thread was kept from running."""
    # A thread that never slept wanted the CPU all the time. The kernel counts a stop as sleep, and
    # does not tell how long it was, so after a stop only the time on the CPU is the thread's own.
    if after.sleeps == before.sleeps or after.continuations != before.continuations:
        return max(0.0, (after.at - before.at) - (after.on_cpu - before.on_cpu))
    return after.queued - before.queued


def seconds_lost() -> float:
    """Return a growing count of the seconds that have gone to other processes and to collections.

    The testing kit subtracts it from its clock, so that a busy machine makes no hook seem to block.
    """
    _FULL_COLLECTIONS.follow()
    return _queued() + _FULL_COLLECTIONS.seconds


def _queued() -> float:
    """Return for how many seconds in all the main thread was ready to run, and got no CPU."""
    try:
        return int(os.pread(_scheduler_statistics(), 128, 0).split()[1]) / 1e9
    except (OSError, ValueError, IndexError):  # a kernel or a sandbox may lack the file
        return 0.0


@cache
def _scheduler_statistics() -> int:
    """Return a descriptor of the main thread's statistics, which stays open. Raises OSError."""
    return os.open("/proc/self/schedstat", os.O_RDONLY)
