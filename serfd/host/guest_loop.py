"""`GuestLoop`: an asyncio loop that a reactor runs, and whose tasks can await Deferreds.

Twisted's asyncio reactor is the reverse, and would make every packet of the node pass through
asyncio. A guest costs nothing while no plugin uses it, and also runs on a simulated clock.
"""

import asyncio
import logging
import selectors
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any, NamedTuple, Protocol, TypeVar

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from serfd.net import nested_loops
from serfd.net.threads import Executors

T = TypeVar("T")

log = logging.getLogger("serfd.hooks.asyncio")


class Owner(Protocol):
    """The call of a plugin on whose behalf the loop works."""

    @property
    def has_stopped(self) -> bool:
        """Whether the plugin has stopped, so that its timers are dropped."""

    def run(self, step: Callable[[], object]) -> None:
        """Run a callback, or a step of a task; never raises."""

    def adopt(self, task: "asyncio.Task[Any]") -> None:
        """Take charge of a task that the plugin has created."""


OWNER: ContextVar[Owner | None] = ContextVar("owner", default=None)
"""Tasks and callbacks inherit it from the hook that creates them."""


class Cancelled(asyncio.CancelledError, defer.CancelledError):
    """An awaited Deferred was cancelled; code for either library recognizes it."""


class _Callback(NamedTuple):
    handle: asyncio.Handle
    function: Callable[..., object]
    args: tuple[object, ...]
    context: Context


class GuestLoop(asyncio.SelectorEventLoop):
    """The reactor makes its calls, and watches one descriptor for all of its sockets."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._due: list[_Callback] = []
        self._turn: IDelayedCall | None = None
        self._timers: dict[int, IDelayedCall] = {}
        self._afterwards: list[Callable[[], object]] = []
        self._blocking: asyncio.AbstractEventLoop | None = None
        self._is_eager = False
        self._is_stock = True
        """Whether code of the stock loop runs that expects a loop at rest."""
        self._sockets = _Sockets(self._watch_sockets, self._read_sockets)
        super().__init__(self._sockets)
        self._is_stock = False
        self.set_exception_handler(_log_error)
        self.set_default_executor(Executors())

    def at_once(self, act: Callable[[], T]) -> T:
        """Call `act`, and then what it has scheduled: a coroutine resumes as soon as in Twisted."""
        outer = self._due, self._is_eager
        self._due, self._is_eager = [], True
        try:
            return act()
        finally:
            due, (self._due, self._is_eager) = self._due, outer
            for callback in due:
                self._run(callback)

    def after_step(self, function: Callable[[], object]) -> None:
        """Call a function outside of the current task, as soon as its step has ended."""
        self._afterwards.append(function)

    # asyncio's interface.

    def time(self) -> float:
        return float(self._reactor.seconds())

    def is_running(self) -> bool:
        return super().is_running() or not (self._is_stock or self.is_closed())

    def call_soon(  # type: ignore[override]
        self, callback: Any, *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        due = self._callback(callback, args, context)
        self._schedule(due)
        return due.handle

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Any, *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        due = self._callback(callback, args, context)
        self._from_thread(partial(self._schedule, due))
        return due.handle

    def call_at(  # type: ignore[override]
        self, when: float, callback: Any, *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        context = copy_context() if context is None else context
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._timers[id(handle)] = self._reactor.callLater(
            min(max(0.0, when - self.time()), sys.maxsize),
            self._timer_due,
            _Callback(handle, callback, args, context),
        )
        return handle

    def create_task(self, coro: Any, **options: Any) -> "asyncio.Task[Any]":
        task = asyncio.Task(Steps(coro, self), loop=self, **options)
        if (owner := OWNER.get()) is not None:
            owner.adopt(task)
        return task

    def add_signal_handler(self, sig: Any, callback: Any, *args: Any) -> None:  # type: ignore[override]
        raise NotImplementedError("serfd handles the signals; use the hooks reload and stop")

    @property
    def run_until_complete(self) -> Callable[..., Any]:
        """That of a stock loop, for blocking code that got this one from `get_event_loop`."""
        self._blocking = self._blocking or asyncio.new_event_loop()
        return self._blocking.run_until_complete

    def close(self) -> None:
        if self._blocking is not None:
            self._blocking.close()
            self._blocking = None
        if asyncio._get_running_loop() is not self:  # a hook must not end the loop of all plugins
            self._is_stock = True
            super().close()

    def __del__(self, *_: object) -> None:
        """Do not warn: the only descriptor closes itself."""

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        if (timer := self._timers.pop(id(handle), None)) is not None and timer.active():
            timer.cancel()

    def _make_self_pipe(self) -> None:
        """Do without: threads wake the reactor."""

    _close_self_pipe = _make_self_pipe

    # What a simulated reactor cannot do.

    def _from_thread(self, function: Callable[[], None]) -> None:
        self._reactor.callFromThread(function)

    def _watch_sockets(self) -> None:
        self._reactor.addReader(self._sockets)

    # The steps.

    def _callback(self, function: Any, args: tuple[Any, ...], context: Context | None) -> _Callback:
        context = copy_context() if context is None else context
        return _Callback(asyncio.Handle(function, args, self, context), function, args, context)

    def _schedule(self, callback: _Callback) -> None:
        self._due.append(callback)
        if self._turn is None and not self._is_eager and not self.is_closed():
            self._turn = self._reactor.callLater(0, self._take_turn)

    def _take_turn(self) -> None:
        due, self._due, self._turn = self._due, [], None
        for callback in due:
            self._run(callback)

    def _timer_due(self, callback: _Callback) -> None:
        del self._timers[id(callback.handle)]
        owner = callback.context.get(OWNER)
        if owner is None or not owner.has_stopped:
            self._schedule(callback)

    def _read_sockets(self) -> None:
        """Let the stock loop make one turn, which it does if it is stopped beforehand."""
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(None)
        self._is_stock = True
        try:
            self.stop()
            self.run_forever()
        except SystemExit:
            log.exception("A protocol has called sys.exit()")
        finally:
            self._is_stock = False
            asyncio._set_running_loop(outer)

    def _run(self, callback: _Callback) -> None:
        """Run a callback, maybe inside another, with asyncio's functions for third-party loops."""
        if callback.handle.cancelled():
            return
        loop, hooks = asyncio._get_running_loop(), sys.get_asyncgen_hooks()
        if (task := asyncio.current_task(loop) if loop else None) is not None:
            asyncio._leave_task(task.get_loop(), task)
        outer, self._afterwards = self._afterwards, []
        asyncio._set_running_loop(self)
        sys.set_asyncgen_hooks(None, self._close_generator)
        step = partial(callback.context.run, callback.function, *callback.args)
        try:
            if (owner := callback.context.get(OWNER)) is None:
                step()
            else:
                owner.run(step)
        except (Exception, SystemExit, asyncio.CancelledError):
            log.exception("A callback failed")
        finally:
            afterwards, self._afterwards = self._afterwards, outer
            sys.set_asyncgen_hooks(*hooks)
            asyncio._set_running_loop(loop)
            if task is not None:
                asyncio._enter_task(task.get_loop(), task)
        for function in afterwards:
            function()

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self.call_soon_threadsafe(lambda: self.create_task(generator.aclose()))


nested_loops.allow_inside(GuestLoop)


class Steps(Coroutine[Any, Any, Any]):
    """A task's coroutine, which hands the task a future for each Deferred that it awaits."""

    def __init__(self, awaitable: Awaitable[Any], loop: GuestLoop) -> None:
        self._inner = awaitable if isinstance(awaitable, Coroutine) else _awaiting(awaitable)
        self._loop = loop
        self.wait: _Wait | None = None
        """Set while a Deferred is awaited."""

    def send(self, value: Any) -> Any:
        wait, self.wait = self.wait, None
        result = value if wait is None else wait.result()
        if not isinstance(result, Failure):
            return self._for_task(self._inner.send(result))
        if result.type is defer.CancelledError:
            return self.throw(Cancelled())
        assert result.value is not None
        return self.throw(result.value.with_traceback(result.tb))

    def throw(self, *error: Any) -> Any:
        self.wait = None
        return self._for_task(self._inner.throw(*error))

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Any:
        return self._inner.__await__()

    def __getattr__(self, name: str) -> Any:
        """Show the coroutine's name and state, which libraries such as AnyIO inspect."""
        return getattr(self._inner, name)

    def _for_task(self, awaited: object) -> object:
        if not isinstance(awaited, Deferred):
            return awaited
        self.wait = _Wait(awaited, self._loop)
        return next(self.wait.__await__(), None)


class _Wait(asyncio.Future[Any]):
    """Its result is that of a Deferred, or the Failure."""

    def __init__(self, deferred: "Deferred[Any]", loop: GuestLoop) -> None:
        super().__init__(loop=loop)
        self.deferred = deferred.addBoth(self._fired, loop)

    def cancel(self, msg: Any = None) -> bool:
        if is_cancelled := super().cancel(msg):
            self.deferred.cancel()
        return is_cancelled

    def _fired(self, result: object, loop: GuestLoop) -> None:
        if not self.done():
            loop.at_once(partial(self.set_result, result))


class _Sockets(selectors.EpollSelector):
    """The loop's selector, as a descriptor that a reactor reads."""

    def __init__(self, registered: Callable[[], None], readable: Callable[[], None]) -> None:
        super().__init__()
        self._registered = registered
        self.doRead = readable

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        self._registered()
        return super().register(fileobj, events, data)

    def logPrefix(self) -> str:
        return "asyncio"

    def connectionLost(self, reason: Failure) -> None:
        """Do nothing: the reactor is stopping."""


async def _awaiting(awaitable: Awaitable[T]) -> T:
    return await awaitable


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    # A call that nothing can resume any more has been reported when it timed out.
    if "task" not in context or "exception" in context:
        log.warning("%s", context["message"], exc_info=context.get("exception"))
