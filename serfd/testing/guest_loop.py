"""`VirtualLoop`: asyncio on a simulated node's clock, with real sockets and threads.

It runs the asyncio code of plugins under test. Virtual time would race ahead of a real server, so
that every timeout expires. Therefore the loop polls its sockets, and holds virtual time for a while
as long as a task may be waiting for one. While a hook may be waiting for a thread of the plugin's
own, virtual time passes no faster than real time.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from time import monotonic
from typing import Any

from twisted.internet.defer import Deferred

from serfd.plugin_host.interpreter.guest_loop import GuestLoop
from serfd.plugin_host.interpreter.plugin_tasks import _StartedTask
from serfd.system.timer import Timer
from serfd.testing.thread_limit import SIMULATED_THREAD

PATIENCE = 1.0
"""Real seconds for which virtual time stands still while a task may be waiting for a socket."""
LOOK_TIME_MAX = 0.05
"""The most real seconds between two looks at the sockets that count towards `PATIENCE`. A longer
pause was no wait for a socket, but for example one at a breakpoint."""
POLL_INTERVAL = 0.05
"""Virtual seconds between later looks at the sockets."""


class VirtualLoop(GuestLoop):
    """Timers follow virtual time, which waits for threads, and a while for sockets."""

    def __init__(self, reactor: Any, in_thread: Callable[..., Deferred[Any]]) -> None:
        self._in_thread = in_thread
        self._from_threads: deque[Callable[[], None]] = deque()
        self._poll_timer = Timer(reactor, self._poll_sockets)
        self._patience_left = self._polled_at = 0.0
        self._earlier_threads = set(threading.enumerate())
        super().__init__(reactor)

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        # Virtual time waits for the threads of `in_thread`. So one of those waits for the work
        # of a plugin's own executor.
        if executor is not None:
            func = executor.submit(func, *args).result
            args = ()
        return self._in_thread(func, *args).asFuture(self)

    def create_future(self) -> asyncio.Future[Any]:
        self._watch_sockets()  # a thread may complete it
        return super().create_future()

    def _from_thread(self, function: Callable[[], None]) -> None:
        # `GuestLoop` would wake the real reactor here. This loop runs the call at its next poll.
        self._from_threads.append(function)

    def _watch_sockets(self) -> None:
        """Poll the sockets at once, with the full `PATIENCE` again."""
        self._patience_left = PATIENCE
        self._polled_at = monotonic()
        self._poll_timer.set(0)

    def _poll_sockets(self) -> None:
        """Run the calls from threads, poll the sockets, and schedule the next poll.

        While patience is left and a task may be waiting for a socket, the next poll has no delay,
        which keeps virtual time from advancing.
        """
        while self._from_threads:
            self._from_threads.popleft()()
        before, self._polled_at = self._polled_at, monotonic()
        self._patience_left -= min(self._polled_at - before, LOOK_TIME_MAX)
        # The poll blocks only if there is nothing else to do.
        is_patient = bool(self._sockets.get_map()) and self._patience_left > 0
        is_patient = is_patient and any(map(_awaits_outside, asyncio.all_tasks(self)))
        if self._due:
            wait = 0.0
        elif is_patient:
            wait = 0.005
        else:
            wait = POLL_INTERVAL if self._hook_may_await_thread() else 0.0
        ready_sockets = self._sockets.select(wait)
        if is_patient or self._sockets.get_map() or asyncio.all_tasks(self):
            self._poll_timer.set(0 if is_patient else POLL_INTERVAL)
        if ready_sockets:
            self._read_sockets()

    def _hook_may_await_thread(self) -> bool:
        waiting = [task for task in asyncio.all_tasks(self) if _awaits_outside(task)]
        if not any(map(_is_hook, waiting)):
            return False
        if any(map(_awaits_concurrent_future, waiting)):
            return True
        new_threads = set(threading.enumerate()) - self._earlier_threads
        return any(not thread.name.startswith(SIMULATED_THREAD) for thread in new_threads)


def _is_hook(task: asyncio.Task[Any]) -> bool:
    """Whether serfd has started a task, and not the plugin."""
    return getattr(task.get_coro(), "cr_code", None) is _StartedTask._run.__code__


def _awaits_concurrent_future(task: Any) -> bool:
    """Whether a task awaits a result of `asyncio.wrap_future`, whose thread may be an old one."""
    callbacks = getattr(task._fut_waiter, "_callbacks", None) or ()
    names = (getattr(function, "__qualname__", "") for function, _ in callbacks)
    return any(name.startswith("_chain_future.") for name in names)


def _awaits_outside(task: asyncio.Task[Any]) -> bool:
    """Whether a task awaits something other than a Deferred or `asyncio.sleep`."""
    coroutine: Any = task.get_coro()
    # On this loop, the coroutine is a `Steps` wrapper, whose `wait` is set while it awaits a
    # Deferred.
    if getattr(coroutine, "wait", None) is not None:
        return False
    while hasattr(coroutine.cr_await, "cr_await"):
        coroutine = coroutine.cr_await
    return coroutine.cr_code is not asyncio.sleep.__code__
