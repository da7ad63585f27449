"""`AsyncioReactor`: Twisted's sockets and timers on an asyncio loop that belongs to others."""

import asyncio
from collections.abc import Callable

from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure

from serfd.system.net.system_resolver import SystemResolver
from serfd.system.net.wall_clock import seconds_since_boot


class AsyncioReactor(AsyncioSelectorReactor):
    """A reactor of one object, on a running loop.

    It is never installed as the global reactor, never run and never stopped: the application runs
    the loop, which may be any that can watch file descriptors, such as uvloop's.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        seconds: Callable[[], float] = seconds_since_boot,
    ) -> None:
        """`seconds`: the clock, which must not follow the wall clock."""
        self.seconds = seconds
        super().__init__(loop)
        self._loop = loop
        self.installNameResolver(SystemResolver(self))

    def installWaker(self) -> None:
        """Do nothing: threads wake the loop themselves."""

    def _onTimer(self) -> None:
        # After a stall, the node's timer (`Alarm`) waits one more iteration, so that the packets
        # that have arrived meanwhile are read before timeouts fire. uvloop runs due timers, and the
        # timers that these set, before it reads sockets again. So the reactor's timers run from
        # `call_soon`, or that extra iteration would read no packets.
        self._loop.call_soon(super()._onTimer)

    def close(self) -> None:
        """Finish what is due now, such as closing sockets, and drop everything else."""
        self.runUntilCurrent()
        for selectable in self.removeAll():
            selectable.connectionLost(Failure(ConnectionLost()))
        for call in self.getDelayedCalls():
            call.cancel()
        timer: asyncio.TimerHandle | None = getattr(self, "_timerHandle", None)
        if timer is not None:
            timer.cancel()
