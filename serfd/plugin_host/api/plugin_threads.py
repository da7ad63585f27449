"""`PluginThreads`: carries out `agent.in_thread`."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from twisted.internet.defer import Deferred, DeferredSemaphore

from serfd.system.net.threads import pool_of
from serfd.system.waiters import shielded
lazy from serfd.agent.agent import Agent

THREADS_MAX = 4
"""Calls of a plugin's `in_thread` that run at the same time; further ones wait."""


@dataclass(eq=False, repr=False)
class PluginThreads:
    """Runs blocking functions of one plugin in threads; if too many are running, others wait."""

    _agent: Final["Agent"]
    _plugin: str

    def __post_init__(self) -> None:
        self._pool = pool_of(self._plugin)
        self._free_threads = DeferredSemaphore(THREADS_MAX)
        self.begun = 0
        """How many functions have started, which is also the number of the next one."""
        self._running: dict[int, list[Callable[[], None]]] = {}
        """By the number of each running function, the listeners for its end."""

    def outlive_hook(self, first: int) -> None:
        """Note that a hook for members has failed, while functions that it has started still run.

        `first` is what `begun` was when the hook was called.
        """
        # Such a function may still have its effect. With the option `resync_members`, the plugin's
        # `Resync` tracks what the plugin has handled, so it is told when each of them ends.
        late = [listeners for number, listeners in self._running.items() if number >= first]
        resync = self._agent.resync_of(self._plugin) if late else None
        ended = None if resync is None else resync.leaves_work()
        if ended is not None:
            for listeners in late:
                listeners.append(ended)

    def run[**P, T](
        self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> "Deferred[T]":
        """Run a function as soon as a thread is free, and return its result.

        Cancelling discards the result. A function that has started keeps its thread until it
        returns.
        """

        def start(_: object) -> "Deferred[T]":
            number, self.begun = self.begun, self.begun + 1
            self._running[number] = []
            running = self._agent.threads.run(self._pool, function, *args, **kwargs)
            return shielded(running.addBoth(release, number))

        def release(outcome: T, number: int) -> T:
            for listener in self._running.pop(number):
                listener()
            self._free_threads.release()
            return outcome

        return self._free_threads.acquire().addCallback(start)
