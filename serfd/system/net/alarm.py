"""Timers on a given clock: the driver's `Alarm`, and `repeat`.

The driver needs only one timer, which it moves to the node's next due time after each input.
"""

from collections.abc import Callable
from typing import Any, Protocol

from msgspec import Struct
from twisted.internet.defer import maybeDeferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater

STALL = 0.005
"""Seconds. An alarm that is later than this means that the process was stalled."""


class Clock(Protocol):
    """The part of Twisted's `IReactorTime` that an alarm uses."""

    def seconds(self) -> float:
        """Monotonic seconds."""

    def callLater(
        self, delay: float, function: Callable[..., object], /, *args: object
    ) -> IDelayedCall:
        """Call `function` after `delay` seconds."""


async def repeat(clock: Any, interval: float, function: Callable[[], object]) -> None:
    """Wait, call `function` and await its result, until that fails or this is cancelled.

    Unlike `LoopingCall`, it does not install the global reactor in an embedding application.
    """
    while True:
        await deferLater(clock, interval)
        await maybeDeferred(function)


class Alarm(Struct, eq=False):
    """One timer, which is set again and again."""

    _clock: Clock
    _ring: Callable[[], None]
    """Is called when the alarm is due."""
    _due: float = 0.0
    _call: IDelayedCall | None = None
    _is_deferred_after_stall: bool = False

    def set(self, due: float) -> None:
        """Ring at this time, and no longer at the time set before."""
        if self._is_deferred_after_stall or (due == self._due and self._call is not None):
            return
        self._due = due
        delay = max(0.0, due - self._clock.seconds())
        if self._call is not None:
            self._call.reset(delay)
        else:
            self._call = self._clock.callLater(delay, self._reached)

    def cancel(self) -> None:
        """Do not ring."""
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _reached(self) -> None:
        if self._clock.seconds() - self._due < STALL:
            self._ring_now()
            return
        # Twisted runs due timers before it reads sockets. After a stall, the ack of a probe may
        # still be in the socket: wait one iteration, so that it is read before the probe fails.
        self._is_deferred_after_stall = True
        self._call = self._clock.callLater(0, self._ring_now)

    def _ring_now(self) -> None:
        self._is_deferred_after_stall = False
        self._call = None
        self._ring()
