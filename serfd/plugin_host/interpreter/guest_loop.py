"""`GuestLoop`: an asyncio loop that a reactor runs, and whose tasks can await Deferreds.

Twisted's asyncio reactor is the reverse, and would make every packet of the node pass through
asyncio. A guest costs nothing while no plugin uses it, and also runs on a simulated clock.

Plugins' coroutines run on it. A callback's `Owner` times it and gets its errors.
"""

import asyncio
import logging
import selectors
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any, NamedTuple

from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from serfd.plugin_host.interpreter.attribution import OWNER, Owner
from serfd.plugin_host.interpreter.guest_tasks import Guest, Task, switch_to
from serfd.system.net.threads import Executors

log = logging.getLogger("serfd.hooks.asyncio")


class _Callback(NamedTuple):
    handle: asyncio.Handle
    function: Callable[..., object]
    args: tuple[object, ...]
    context: Context


class GuestLoop(asyncio.SelectorEventLoop, Guest):
    """The reactor makes its calls, and reads one descriptor for all of its sockets."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self.sole_owner: Owner | None = None
        """In a plugin's own process, that plugin, which gets the tasks that no hook has led to."""
        self._running_owner: Owner | None = None
        self._due: list[_Callback] = []
        self._next_run: IDelayedCall | None = None
        # The reactor's call for each of asyncio's timer handles, by the handle's `id`.
        self._timers: dict[int, IDelayedCall] = {}
        self._due_after_step: list[Callable[[], object]] = []
        self._stock_loop: asyncio.AbstractEventLoop | None = None
        self._is_in_at_once = False
        """Callbacks that `at_once` collects need no timer of the reactor."""
        self._must_seem_at_rest = True
        """The stock `__init__` and `close` expect a loop that is not running."""
        self._sockets = _Sockets(self._watch_sockets, self._read_sockets)
        super().__init__(self._sockets)
        self._must_seem_at_rest = False
        self.set_exception_handler(_log_error)
        self.set_default_executor(Executors())

    def at_once[T](self, act: Callable[[], T]) -> T:
        """Call `act`, and then at once the callbacks that it has scheduled; return its result.

        So, as in Twisted, a coroutine resumes without waiting for the next iteration.
        """
        outer = self._due, self._is_in_at_once
        self._due = []
        self._is_in_at_once = True
        try:
            return act()
        finally:
            due = self._due
            (self._due, self._is_in_at_once) = outer
            for callback in due:
                self._run(callback)

    def after_step(self, function: Callable[[], object]) -> None:
        """Call a function outside of the current task, as soon as its step has ended."""
        self._due_after_step.append(function)

    def owned(self, context: Context | None) -> Context:
        """Return the context for a new task or callback, with an `OWNER` if one can be found.

        The context lacks one if no hook has led here: in a plugin's thread, in a callback of
        Twisted, or where a library has made an empty context.
        """
        context = copy_context() if context is None else context
        if context.get(OWNER) is not None:
            return context
        is_running = asyncio._get_running_loop() is self
        owner = (self._running_owner if is_running else None) or self.sole_owner
        if owner is not None:
            with suppress(RuntimeError):  # a context that is entered cannot be changed
                owner.take_over(context)
        return context

    # asyncio's interface.

    def time(self) -> float:
        return float(self._reactor.seconds())

    def is_running(self) -> bool:
        return super().is_running() or not (self._must_seem_at_rest or self.is_closed())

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
        context = self.owned(context)
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._timers[id(handle)] = self._reactor.callLater(
            min(max(0.0, when - self.time()), sys.maxsize),
            self._timer_due,
            _Callback(handle, callback, args, context),
        )
        return handle

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return Task(coro, loop=self, **options)

    def add_signal_handler(self, sig: Any, callback: Any, *args: Any) -> None:  # type: ignore[override]
        raise NotImplementedError("serfd handles the signals; use the hooks reload and stop")

    @property
    def run_until_complete(self) -> Callable[..., Any]:
        """That of a stock loop, for blocking code that got this one from `get_event_loop`."""
        self._stock_loop = self._stock_loop or asyncio.new_event_loop()
        return self._stock_loop.run_until_complete

    def close(self) -> None:
        if self._stock_loop is not None:
            self._stock_loop.close()
            self._stock_loop = None
        if asyncio._get_running_loop() is not self:  # a hook must not end the loop of all plugins
            self._must_seem_at_rest = True
            super().close()

    def __del__(self, *_: object) -> None:
        """Do not warn: the only descriptor closes itself."""

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        timer = self._timers.pop(id(handle), None)
        if timer is not None and timer.active():
            timer.cancel()

    def _add_callback(self, handle: Any) -> None:
        """A socket is ready: run its callback like any other, and not in the stock loop's way."""
        self._schedule(_Callback(handle, handle._callback, handle._args, handle._context))

    def _make_self_pipe(self) -> None:
        """Make no pipe for wake-ups from other threads, since those wake the reactor instead."""

    _close_self_pipe = _make_self_pipe

    # What a simulated reactor cannot do, so that tests have to replace it.

    def _from_thread(self, function: Callable[[], None]) -> None:
        self._reactor.callFromThread(function)

    def _watch_sockets(self) -> None:
        self._reactor.addReader(self._sockets)

    # The steps.

    def _callback(self, function: Any, args: tuple[Any, ...], context: Context | None) -> _Callback:
        context = self.owned(context)
        return _Callback(asyncio.Handle(function, args, self, context), function, args, context)

    def _schedule(self, callback: _Callback) -> None:
        self._due.append(callback)
        if self._next_run is None and not self._is_in_at_once and not self.is_closed():
            self._next_run = self._reactor.callLater(0, self._run_due)

    def _run_due(self) -> None:
        due, self._due = self._due, []
        self._next_run = None
        for callback in due:
            self._run(callback)

    def _timer_due(self, callback: _Callback) -> None:
        del self._timers[id(callback.handle)]
        owner = callback.context.get(OWNER)
        # The timers of a plugin that has stopped for good are dropped.
        if owner is None or not owner.tasks.has_stopped:
            self._schedule(callback)

    def _read_sockets(self) -> None:
        process_events = self._process_events  # type: ignore[attr-defined]
        self.at_once(partial(process_events, self._sockets.select(0)))

    def _run(self, callback: _Callback) -> None:
        """Run a callback, maybe inside another, with this loop as asyncio's running loop."""
        if callback.handle.cancelled():
            return
        running = switch_to(self)
        hooks = sys.get_asyncgen_hooks()
        outer, self._due_after_step = self._due_after_step, []
        sys.set_asyncgen_hooks(None, self._close_generator)
        step = partial(callback.context.run, callback.function, *callback.args)
        outer_owner, self._running_owner = self._running_owner, callback.context.get(OWNER)
        try:
            if self._running_owner is None:
                step()
            else:
                self._running_owner.tasks.run(self._running_owner.call, step)
        except Exception, SystemExit, asyncio.CancelledError:
            log.exception("A callback failed")
        finally:
            self._running_owner = outer_owner
            afterwards, self._due_after_step = self._due_after_step, outer
            sys.set_asyncgen_hooks(*hooks)
            switch_to(*running)
        for function in afterwards:
            function()

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self.call_soon_threadsafe(lambda: self.create_task(generator.aclose()))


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


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    # A task without an exception is asyncio's warning that a pending task was destroyed. It is not
    # logged, because the hook call behind it was reported when it timed out.
    if "task" not in context or "exception" in context:
        log.warning("%s", context["message"], exc_info=context.get("exception"))
