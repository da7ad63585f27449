"""`LogFollowers`: the functions of one plugin that get new lines of the log."""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import wraps

from twisted.internet.interfaces import IDelayedCall

from serfd.agent.agent import Agent
from serfd.host.plugin_timers import Caller
from serfd.logs.ring import LINES_KEPT, LogRing

INTERVAL = 0.1
"""Seconds between two calls with new lines."""

Listener = Callable[[Sequence[str]], Awaitable[None] | None]


class _Follower:
    """A function that is called with new lines. Threads log too, so the lines are collected."""

    def __init__(self, ring: LogRing, level: int, listener: Listener) -> None:
        self._ring = ring
        self._listener = listener
        self._lines: deque[str] = deque(maxlen=LINES_KEPT)
        self._detach = ring.attach(level, self._lines.append)
        self._timer: IDelayedCall | None = None
        self.is_over = False

    def start(self, caller: Caller) -> None:
        """Pass on new lines every INTERVAL."""
        if not self.is_over:
            self._timer = caller.clock.callLater(INTERVAL, self._look, caller)

    def end(self) -> None:
        """Stop calling the function."""
        self.is_over = True
        self._detach()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look(self, caller: Caller) -> None:
        self._timer = None
        if not self._lines:
            self.start(caller)
            return
        lines = [self._lines.popleft() for _ in range(len(self._lines))]

        @wraps(self._listener)
        async def deliver() -> None:
            try:
                result = self._listener(lines)
                if result is not None:
                    await result
            except BaseException:
                self.end()  # otherwise it would get the log lines of its own error, and fail again
                raise

        with self._ring.unheard():
            _ = caller.call(deliver).addCallback(lambda _: self.start(caller))


class LogFollowers:
    """The followers of one plugin. They are called while it runs."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._caller: Caller | None = None
        self._followers: list[_Follower] = []

    def add(self, level: int, listener: Listener) -> Callable[[], None]:
        """Call `listener` with lines from `level` upwards; return a function that stops it."""
        follower = _Follower(self._agent.log, level, listener)
        self._followers = [follower, *(each for each in self._followers if not each.is_over)]
        if self._caller is not None:
            follower.start(self._caller)
        return follower.end

    def start(self, caller: Caller) -> None:
        """Start calling the followers; `caller` makes the calls."""
        self._caller = caller
        for follower in self._followers:
            follower.start(caller)

    def stop(self) -> None:
        """End all followers."""
        self._caller = None
        for follower in self._followers:
            follower.end()
        self._followers = []
