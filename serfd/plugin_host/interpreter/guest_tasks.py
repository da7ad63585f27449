"""The tasks of the plugins' loop, which can await Deferreds and belong to a plugin."""

import asyncio
from abc import ABCMeta
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextvars import Context
from functools import partial
from typing import Any

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.plugin_host.interpreter.attribution import OWNER

StockTask = asyncio.Task


class Guest(asyncio.AbstractEventLoop):
    """What tasks need of `GuestLoop`, the plugins' loop."""

    # Calls `act`, and then the callbacks that it has scheduled, without waiting for an iteration.
    def at_once[T](self, act: Callable[[], T]) -> T:
        raise NotImplementedError

    # Returns the context for a new task, with `OWNER` set if the task can be traced to a plugin.
    def owned(self, context: Context | None) -> Context:
        raise NotImplementedError


class _LikeStockTask(ABCMeta):
    """Lets `isinstance(task, asyncio.Task)` hold for the tasks of the stock class too."""

    def __instancecheck__(cls, instance: object) -> bool:
        return cls.__subclasscheck__(type(instance))

    def __subclasscheck__(cls, subclass: type) -> bool:
        return type.__subclasscheck__(StockTask if cls is Task else cls, subclass)


class Task(StockTask[Any], metaclass=_LikeStockTask):
    """A task of the plugins' loop; on other loops, it acts as the stock class."""

    def __init__(self, coro: Any, *, loop: Any = None, **options: Any) -> None:
        loop = asyncio.get_event_loop() if loop is None else loop
        if not isinstance(loop, Guest):
            super().__init__(coro, loop=loop, **options)
            return
        options["context"] = context = loop.owned(options.get("context"))
        super().__init__(Steps(coro, loop), loop=loop, **options)
        owner = context.get(OWNER)
        if owner is not None:
            # The plugin keeps the task, so that serfd can cancel it later.
            owner.tasks.adopt(self, owner.call)


def switch_to(loop: Any, task: Any = None) -> tuple[Any, Any]:
    """Make a loop the running one, and a task the current one; return the previous two."""
    outer = asyncio._get_running_loop()
    outer_task = None if outer is None else asyncio.current_task(outer)
    if outer is not None and outer_task is not None:
        asyncio._leave_task(outer, outer_task)
    asyncio._set_running_loop(loop)
    if task is not None:
        asyncio._enter_task(loop, task)
    return outer, outer_task


class Cancelled(asyncio.CancelledError, defer.CancelledError):
    """An awaited Deferred was cancelled; code for either library recognizes it."""


class Steps(Coroutine[Any, Any, Any]):
    """A task's coroutine, which hands the task a future for each Deferred that it awaits."""

    def __init__(self, awaitable: Awaitable[Any], loop: Guest) -> None:
        self.inner = awaitable if isinstance(awaitable, Coroutine) else _awaiting(awaitable)
        self._loop = loop
        self.wait: _Wait | None = None
        """Set while a Deferred is awaited."""

    def send(self, value: Any) -> Any:
        wait, self.wait = self.wait, None
        # After a wait for a Deferred, the coroutine resumes with that Deferred's result.
        result = value if wait is None else wait.result()
        if not isinstance(result, Failure):
            return self._for_task(self.inner.send(result))
        if result.type is defer.CancelledError:
            return self.throw(Cancelled())
        assert result.value is not None
        return self.throw(result.value.with_traceback(result.tb))

    def throw(self, *error: Any) -> Any:
        self.wait = None
        return self._for_task(self.inner.throw(*error))

    def close(self) -> None:
        self.inner.close()

    def __await__(self) -> Any:
        return self.inner.__await__()

    def __getattr__(self, name: str) -> Any:
        """Show the coroutine's name and state, which libraries such as AnyIO inspect."""
        return getattr(self.inner, name)

    def _for_task(self, awaited: object) -> object:
        """Return what the task is to wait for: a future in place of a Deferred."""
        if not isinstance(awaited, Deferred):
            return awaited
        self.wait = _Wait(awaited, self._loop)
        # Yield the future as `await` would. If the Deferred has fired already, the result is None,
        # which makes the task take its next step without waiting.
        return next(self.wait.__await__(), None)


class TaskResult(Deferred[Any]):
    """The outcome of a task that serfd has started."""

    task: asyncio.Task[Any] | None = None


def _tasks_behind(deferred: Deferred[Any]) -> Iterator[asyncio.Task[Any]]:
    """Yield the tasks whose outcomes a Deferred stands for, also through `gatherResults`."""
    if isinstance(deferred, TaskResult) and deferred.task is not None:
        yield deferred.task
    for part in getattr(deferred, "_deferredList", ()):
        yield from _tasks_behind(part)


class _Wait(asyncio.Future[Any]):
    """A future for a Deferred. Its result is that of the Deferred, even if that is a Failure."""

    def __init__(self, deferred: Deferred[Any], loop: Guest) -> None:
        super().__init__(loop=loop)
        # asyncio's call graph, which tells `EventCall` whom a hook awaits, would end at a Deferred.
        for task in _tasks_behind(deferred):
            asyncio.future_add_to_awaited_by(task, self)
        self.deferred = deferred.addBoth(self._fired, loop)

    def cancel(self, msg: Any = None) -> bool:
        if is_cancelled := super().cancel(msg):
            self.deferred.cancel()
        return is_cancelled

    def _fired(self, result: object, loop: Guest) -> None:
        if not self.done():
            loop.at_once(partial(self.set_result, result))


async def _awaiting[T](awaitable: Awaitable[T]) -> T:
    return await awaitable
