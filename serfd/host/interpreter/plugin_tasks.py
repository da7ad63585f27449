"""`PluginTasks`: the coroutines of one plugin, each of which is a task of asyncio."""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from serfd.host.hook_calls import HookCall
from serfd.host.interpreter.attribution import Owner
from serfd.host.interpreter.guest_loop import GuestLoop
from serfd.host.interpreter.guest_tasks import Steps, StockTask

T = TypeVar("T")

CLEANUP_TIME = 1.0
"""Seconds that cancelled tasks get to clean up when their plugin stops."""
UNCLAIMED_TIME = 30
"""Seconds that a task's error waits to be awaited, while the task's creator is still running."""


class PluginTasks:
    """Starts a plugin's coroutines, reports the errors that nobody awaits, and ends them all."""

    def __init__(
        self,
        loop: GuestLoop,
        pool: str,
        run: Callable[[HookCall, Callable[[], object]], object],
        failed: Callable[[HookCall, BaseException], None],
    ) -> None:
        """`run` runs and measures a step that belongs to a call; `failed` reports an error.

        `pool` names the plugin's threads.
        """
        self._loop = loop
        self.pool = pool
        self.run = run
        self._failed = failed
        self._created: dict[asyncio.Task[Any], None] = {}
        """The unfinished tasks that the plugin itself has created."""
        self.has_stopped = False

    def start(self, awaitable: Awaitable[T], call: HookCall) -> "Deferred[T]":
        """Like `Deferred.fromCoroutine`, but the coroutine may also use asyncio."""
        loop = self._loop
        ended: list[Deferred[Any]] = []
        """The last one gets the outcome; each cancellation adds one."""

        async def hook() -> None:
            outcome: object
            try:
                outcome = await awaitable
            except GeneratorExit:
                raise
            except asyncio.CancelledError:
                outcome = Failure(CancelledError())
            except BaseException:  # noqa: BLE001 - passed on
                outcome = Failure()
            loop.after_step(lambda: ended[-1].callback(outcome))

        def cancel(cancelled: "Deferred[Any]") -> None:
            cancelled.callback(_RESUMED)

        def go_on(outcome: object) -> object:
            """After a cancellation, the outcome is still up to the coroutine."""
            if outcome is not _RESUMED:
                return outcome
            later = expect()
            if steps.wait is not None and not steps.wait.done():
                steps.wait.deferred.cancel()
            else:
                loop.at_once(task.cancel)
            return later

        def expect() -> "Deferred[Any]":
            ended.append(Deferred[Any](cancel).addCallback(go_on))
            return ended[-1]

        result, steps, context = expect(), Steps(hook(), loop), copy_context()
        self.owner(call).take_over(context)
        task = loop.at_once(partial(StockTask, steps, loop=loop, context=context))
        return result

    def owner(self, call: HookCall) -> Owner:
        """Return the owner of the tasks and callbacks that are created during a call."""
        return Owner(self, call)

    def adopt(self, task: "asyncio.Task[Any]", call: HookCall) -> None:
        """Keep a task that the plugin has created during a call."""
        creator = asyncio.current_task(task.get_loop())
        self._created[task] = None
        task.add_done_callback(self._created.pop)
        task.add_done_callback(partial(self._report, call, creator, 0))

    def cancel(self, limit: float) -> "Deferred[None]":
        """Cancel the tasks that the plugin has created; fires when they have ended, or in time."""
        # A task that has moved to a hook's own loop is that loop's to end.
        own = [task for task in self._created if task.get_loop() is self._loop]
        tasks = [task for task in own if task.cancel()]
        if not tasks:
            return succeed(None)
        waiting = asyncio.wait(tasks, timeout=min(limit, CLEANUP_TIME))
        return self.start(waiting, HookCall("stop")).addCallback(lambda _: None)

    def _report(
        self, call: HookCall, creator: "asyncio.Task[Any] | None", looks: int, task: Any
    ) -> None:
        """Asyncio reports an error when the task is freed: never, if the plugin keeps the task."""
        if not getattr(task, "_log_traceback", False):  # no error, or it has been retrieved
            return
        may_await = creator is not None and not creator.done()
        if not looks or (may_await and looks <= UNCLAIMED_TIME):
            self._loop.call_later(min(looks, 1), self._report, call, creator, looks + 1, task)
        else:
            name = getattr(task.get_coro(), "__name__", "")
            self._failed(HookCall(f"task {name}()", about=f" of {call}"), task.exception())


_RESUMED = object()
