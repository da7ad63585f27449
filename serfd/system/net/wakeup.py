"""`Wakeup`: lets a coroutine sleep until something has changed, or a time has come."""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from twisted.internet.defer import Deferred

from serfd.system.timer import Timer


class Wakeup:
    """Takes the place of polling: whatever changes a state calls `wake`, and those who wait look.

    They go on in the reactor's next iteration, never inside `wake`. So `wake` may be called in the
    middle of a change, and many calls cost one look. A call while nobody waits has no effect.
    """

    def __init__(self, reactor: Any) -> None:
        """`reactor` is the agent's."""
        self._reactor = reactor
        self._waiting: dict[Deferred[None], Timer] = {}

    def wake(self, *_: object) -> None:
        """End all waits. Arguments are ignored, so that this can be any listener."""
        for timer in self._waiting.values():
            timer.set_within(0)

    def wait(self, timeout: float = inf) -> Deferred[None]:
        """Wait for the next `wake`, or for `timeout` seconds."""
        waiting: Deferred[None] = Deferred(self._forget)
        timer = Timer(self._reactor, partial(self._end, waiting))
        timer.set(timeout)
        self._waiting[waiting] = timer
        return waiting

    async def until(self, condition: Callable[[], object], timeout: float = inf) -> bool:
        """Return True when `condition()` holds, now or after a `wake`; False after `timeout`."""
        deadline = self._reactor.seconds() + timeout
        while not condition():
            left = deadline - self._reactor.seconds()
            if left <= 0:
                return False
            await self.wait(left)
        return True

    def _end(self, waiting: Deferred[None]) -> None:
        del self._waiting[waiting]
        waiting.callback(None)

    def _forget(self, waiting: Deferred[None]) -> None:
        self._waiting.pop(waiting).cancel()
