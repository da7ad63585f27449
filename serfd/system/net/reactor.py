"""The daemon's Twisted reactor, which uses monotonic time, and a wrapper for an application's.

`MonotonicReactor` also takes shortcuts: it replaces parts of Twisted's main loop to save CPU time
in each turn. One is its `Deadline`, a single timer outside Twisted's heap.
"""

import math
import time
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from typing import Any

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.main import installReactor
from twisted.python import log, runtime
from twisted.python.threadpool import ThreadPool

from serfd.system.net.alarm import Deadline
from serfd.system.net.system_resolver import SystemResolver
from serfd.system.net.threads import CURRENT_POOL, POOL_SIZE
from serfd.system.subprocesses.forks import separate_forks

seconds_since_boot = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
"""Return monotonic seconds. Unlike `time.monotonic`, this clock also runs during a suspend."""

PRIVATE_NAMES = (
    "_insertNewDelayedCalls", "_pendingTimedCalls", "_cancellations", "_doReadOrWrite", "_POLL_OUT",
    "_poller", "_selectables", "_newTimedCalls", "_justStopped", "_started",
)  # fmt: skip
"""The private attributes of Twisted's reactor that the shortcuts use. If one is missing, no
shortcut is taken."""
WAIT_MAX = 86_400.0
"""Seconds of the longest wait for sockets; epoll refuses more than 24 days."""


class MonotonicReactor(EPollReactor):
    """A reactor whose timers do not depend on the wall clock.

    With Twisted's own reactor, setting the clock forward by an hour would fire every timer. Time
    during which the machine was suspended counts, so that the node notices its absence.
    """

    seconds = staticmethod(seconds_since_boot)

    def __init__(self, *args: Any) -> None:
        self._to_write: dict[Any, None] = {}
        """Transports that got something to write in this turn."""
        self._plugin_pools: dict[str, ThreadPool] = {}
        self._deadline = Deadline(_not_lent)
        super().__init__(*args)  # type: ignore[no-untyped-call]
        self.installNameResolver(SystemResolver(self))
        self._takes_shortcuts = all(hasattr(self, name) for name in PRIVATE_NAMES)

    def getThreadPool(self) -> ThreadPool:
        """Return the pool for `deferToThread`; each plugin has its own."""
        name = CURRENT_POOL.get()
        if not name:
            return super().getThreadPool()
        if name not in self._plugin_pools:
            self._plugin_pools[name] = pool = ThreadPool(0, POOL_SIZE, name)
            self.callWhenRunning(pool.start)
            self.addSystemEventTrigger("during", "shutdown", pool.stop)
        return self._plugin_pools[name]

    def lend_deadline(self, function: Callable[[], None]) -> Deadline | None:
        """Return the reactor's one `Deadline`, which now calls `function`; None if it is taken."""
        if self._deadline.function is not _not_lent or not self._takes_shortcuts:
            return None
        self._deadline.function = function
        return self._deadline

    def addWriter(self, writer: Any) -> None:
        """Let a transport write at the end of this turn.

        Twisted's own reactor first asks the kernel in the next turn whether the socket has room. It
        nearly always has, and the question costs three system calls, more than the write itself.
        """
        if self._takes_shortcuts:
            self._to_write[writer] = None
        else:
            super().addWriter(writer)  # type: ignore[no-untyped-call]

    def removeWriter(self, writer: Any) -> None:
        """A transport has written everything, or is closed."""
        self._to_write.pop(writer, None)
        super().removeWriter(writer)  # type: ignore[no-untyped-call]

    def mainLoop(self) -> None:
        """Iterate until the reactor has stopped, without a context manager around each turn."""
        while self._takes_shortcuts and self._started:
            try:
                self.runUntilCurrent()
                delay = self.timeout()
                self.doIteration(delay if self.running else 0)
            except BaseException:  # noqa: BLE001 - as in Twisted
                log.err(None, "Unexpected error in main loop")
        # Without shortcuts, Twisted's own loop does all the work; otherwise it returns at once.
        super().mainLoop()

    def timeout(self) -> float | None:
        """Return the seconds until the next call is due.

        Twisted's own reactor also wakes up at the former time of a call that was cancelled or
        postponed. A quarter of an idle node's turns were such: one for each ack that had arrived.
        """
        if not self._takes_shortcuts:
            return super().timeout()
        if self._to_write:  # added while the others were writing
            return 0.0
        if self._newTimedCalls:
            self._insertNewDelayedCalls()
        pending = self._pendingTimedCalls
        while pending and (pending[0].cancelled or pending[0].delayed_time > 0.0):
            call = heappop(pending)
            if call.cancelled:
                self._cancellations -= 1
            else:
                call.activate_delay()
                heappush(pending, call)
        due = self._deadline.at
        if pending and pending[0].time < due:
            due = pending[0].time
        return min(max(due - self.seconds(), 0.0), WAIT_MAX) if due < math.inf else None

    def doIteration(self, delay: float | None) -> None:
        """Wait for sockets and serve them, without Twisted's log context, which nothing reads."""
        if not self._takes_shortcuts:
            self.doPoll(delay)
            return
        ready = self._poller.poll(delay, len(self._selectables))
        for fd, event in ready:
            selectable = self._selectables.get(fd)
            if selectable is not None:
                try:
                    self._doReadOrWrite(selectable, fd, event)
                except BaseException:  # noqa: BLE001 - as in Twisted: the others are still served
                    log.err()

    def runUntilCurrent(self) -> None:
        """Make the calls that are due, then write. What a socket has no room for waits for it."""
        if not self._takes_shortcuts:
            super().runUntilCurrent()
            return
        now = self.seconds()
        pending = self._pendingTimedCalls
        deadline = self._deadline
        is_due = pending and pending[0].time <= now
        if is_due or self._newTimedCalls or self.threadCallQueue or self._justStopped:
            super().runUntilCurrent()
        if deadline.at <= now:
            deadline.at = math.inf
            try:
                deadline.function()
            except BaseException:  # noqa: BLE001 - as in Twisted
                log.err()
        for writer in tuple(self._to_write):
            if writer in self._to_write:
                self._doReadOrWrite(writer, writer.fileno(), self._POLL_OUT)
            if writer in self._to_write:
                del self._to_write[writer]
                super().addWriter(writer)  # type: ignore[no-untyped-call]


def _not_lent() -> None:
    pass


def install() -> MonotonicReactor:
    """Install the process's reactor. Call this before `twisted.internet.reactor` is imported."""
    reactor = MonotonicReactor()
    installReactor(reactor)
    # A forked process must not keep the reactor's sockets or serfd's handlers.
    separate_forks(reactor)
    return reactor


class BorrowedReactor:
    """An application's running reactor, as an embedded node uses it; the reactor is not changed."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        if reactor.seconds is runtime.seconds:
            # A step of the wall clock still moves the timers, but what they call sees the right
            # time.
            self.seconds = seconds_since_boot
        # Twisted's own resolver would fill the application's threads. One that the application has
        # installed may know other names than the system does.
        if type(getattr(reactor, "nameResolver", None)).__name__ == "GAIResolver":
            self.nameResolver = SystemResolver(reactor)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)
