"""The daemon's Twisted reactor, which uses monotonic time, and a wrapper for an application's."""

from typing import Any

from twisted.internet.epollreactor import EPollReactor
from twisted.internet.main import installReactor
from twisted.python import log, runtime
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool

from serfd.system.net.system_resolver import SystemResolver
from serfd.system.net.threads import CURRENT_POOL, POOL_SIZE
from serfd.system.net.wall_clock import seconds_since_boot
from serfd.system.subprocesses.forks import separate_forks

PRIVATE_NAMES = ("_doReadOrWrite", "_poller", "_selectables")
"""What `doIteration` uses of Twisted's reactor. If one is missing, Twisted's own method runs."""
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
        """Transports that got something to write in this iteration."""
        self._plugin_pools: dict[str, ThreadPool] = {}
        super().__init__(*args)  # type: ignore[no-untyped-call]
        self.installNameResolver(SystemResolver(self))
        if not all(hasattr(self, name) for name in PRIVATE_NAMES):
            self.doIteration = self.doPoll  # type: ignore[method-assign]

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

    def addWriter(self, writer: Any) -> None:
        """Let a transport write at the end of this iteration.

        Twisted's own reactor first asks the kernel whether the socket has room. It nearly always
        has, and the question costs three system calls, more than the write itself: a request over
        RPC or HTTP would take 9 % more CPU time.
        """
        self._to_write[writer] = None

    def removeWriter(self, writer: Any) -> None:
        """A transport has written everything, or is closed."""
        self._to_write.pop(writer, None)
        super().removeWriter(writer)  # type: ignore[no-untyped-call]

    def timeout(self) -> float | None:
        """Return the seconds until the next call is due."""
        if self._to_write:  # added while the others were writing
            return 0.0
        delay = super().timeout()
        return None if delay is None else min(delay, WAIT_MAX)

    def doIteration(self, delay: float | None) -> None:
        """Wait for sockets and serve them, without Twisted's log context, which nothing reads.

        With that context, an answer over DNS or RPC would take up to 10 % more CPU time.
        """
        for fd, event in self._poller.poll(delay, len(self._selectables)):
            selectable = self._selectables.get(fd)
            if selectable is not None:
                try:
                    self._doReadOrWrite(selectable, fd, event)
                except BaseException:  # noqa: BLE001 - as in Twisted: the others are still served
                    log.err()

    def runUntilCurrent(self) -> None:
        """Make the calls that are due, then write. What a socket has no room for waits for it."""
        super().runUntilCurrent()
        for writer in tuple(self._to_write):
            if writer in self._to_write:
                self._write(writer)
            if writer in self._to_write:
                del self._to_write[writer]
                super().addWriter(writer)  # type: ignore[no-untyped-call]

    def _write(self, writer: Any) -> None:
        """Let a transport write, and close it if it has ended or raises, as Twisted's loop does."""
        try:
            reason = writer.doWrite()
        except BaseException as error:  # noqa: BLE001 - the others are still served
            log.err()
            reason = error
        if reason:
            self.removeReader(writer)
            self.removeWriter(writer)
            writer.connectionLost(Failure(reason))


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
