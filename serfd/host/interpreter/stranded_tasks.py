"""Warns of a task that a plugin has put on a loop which nothing runs.

A plain `def` hook has no running loop, so `asyncio.get_event_loop()` gives it the thread's default
loop. A task on that loop never starts, although the hook counts as a success. serfd cannot take the
task over, because the plugin may yet run that loop itself, or hand it to a thread.

A private loop from `new_event_loop` raises no warning: blocking libraries keep one, and run it only
during their calls. A loop is no longer private once `set_event_loop` has made it the default.

serfd's replacement for `asyncio.Task` calls `note`, and `HookCaller` calls `watch` after plugin
code has run.
"""

import asyncio
import inspect
import logging
import threading
from collections import deque
from typing import Any
from weakref import ref

from twisted.internet.interfaces import IReactorTime

from serfd.host.interpreter.plugin_code import callers, module_of, of_module
from serfd.limits import LimitedLog

START_TIME = 1.0
"""Seconds in which a thread may begin to run a task's loop before serfd warns."""

_noted: "deque[tuple[ref[asyncio.Task[Any]], str]]" = deque(maxlen=64)
"""The latest tasks since the last `watch`, each with the plugin's `FILE:LINE` that created it."""


def note(task: "asyncio.Task[Any]") -> None:
    """Remember a new task if a user's plugin is creating it on the main thread's idle loop."""
    if threading.current_thread() is not threading.main_thread() or not _is_stranded(task):
        return
    # asyncio's public functions would create a default loop if there is none.
    defaults = getattr(getattr(asyncio.events, "_event_loop_policy", None), "_local", None)
    if task.get_loop() is getattr(defaults, "_loop", None):
        for frame in callers(inspect.currentframe()):
            if of_module(module_of(frame)).users_modules:
                _noted.append((ref(task), f"{frame.f_code.co_filename}:{frame.f_lineno}"))
                return


def watch(clock: IReactorTime, log: LimitedLog) -> None:
    """Warn of each noted task that has not started `START_TIME` seconds from now."""
    while _noted:
        reference, place = _noted.pop()
        task = reference()
        if task is not None and _is_stranded(task):
            clock.callLater(START_TIME, _warn, task, place, clock, log)


def _warn(task: "asyncio.Task[Any]", place: str, clock: IReactorTime, log: LimitedLog) -> None:
    if _is_stranded(task):
        text = (
            "%s: this task has not started, because nothing runs the loop of get_event_loop(); "
            "get the loop and create the task in a hook that is defined with async def"
        )
        log(logging.WARNING, "stranded task", clock.seconds(), text, place)


def _is_stranded(task: "asyncio.Task[Any]") -> bool:
    steps = task.get_coro()
    is_new = inspect.iscoroutine(steps) and inspect.getcoroutinestate(steps) == inspect.CORO_CREATED
    return is_new and not task.cancelling() and not task.get_loop().is_running()
