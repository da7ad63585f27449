"""An asyncio loop with real sockets and virtual time."""

import asyncio
import selectors
from collections.abc import Callable, Coroutine
from typing import Any

DELIVERED_WITHIN = 0.002
"""Real seconds in which the system delivers what was sent on loopback."""


class _Selector(selectors.EpollSelector):
    """Does not wait for timers: time jumps to the next one when no socket is ready."""

    now = 0.0

    def select(self, timeout: float | None = None) -> Any:
        ready = super().select(timeout if timeout is None else min(timeout, DELIVERED_WITHIN))
        if not ready and timeout is not None:
            self.now += timeout
        return ready


class VirtualLoop(asyncio.SelectorEventLoop):
    """`time` returns virtual seconds."""

    def __init__(self) -> None:
        self._clock = _Selector()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now


def run[T](main: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run `main()` on such a loop; warnings and debug checks are those of the test."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main())


async def until(condition: Callable[[], object], limit: float = 60.0) -> None:
    """Wait until the condition is true, at most `limit` seconds of the loop."""
    async with asyncio.timeout(limit):
        while not condition():
            await asyncio.sleep(0.05)
