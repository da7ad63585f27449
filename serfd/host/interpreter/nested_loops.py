"""Lets a hook call `asyncio.run`, or run a loop of its own, while the plugins' loop is running.

asyncio allows one running loop per thread and has no option for more, so its entry points are
wrapped. They behave as before unless the running loop is a `Guest`, which is the plugins' loop.

In `own.run_until_complete(asyncio.gather(a(), b()))`, `gather` has made its tasks on the loop that
was running, which is the plugins'. Only the call shows that they are meant for the hook's own loop,
so they are moved there before they have taken a step.
"""

import asyncio
import inspect
from collections.abc import Callable, Iterable, Iterator
from functools import partial, wraps
from typing import Any

from serfd.host.interpreter import patches
from serfd.host.interpreter.guest_tasks import Guest, StockTask, move_future, move_task, switch_to

_DEPTH_MAX = 4
"""Levels of arguments and lists that are searched, as in `wait_for(wait([task]), 5)`."""


def allow_inside_guest() -> None:
    """From now on, a `Guest` pauses while its tasks run another loop."""
    patches.replace(asyncio, "run", _pausing)
    patches.replace(asyncio.Runner, "run", _pausing)
    stock = asyncio.BaseEventLoop
    patches.replace(stock, "run_until_complete", partial(_pausing, take_over=_take_awaited))
    patches.replace(stock, "run_forever", partial(_pausing, take_over=_take_all))


def _pausing(run: Callable[..., Any], take_over: Any = None) -> Callable[..., Any]:
    """Wrap a function that runs a loop, so that the plugins' loop is not running meanwhile.

    `take_over`, if given, first moves tasks from the plugins' loop to the other one.
    """

    @wraps(run)
    def nested(*args: Any, **options: Any) -> Any:
        loop = asyncio._get_running_loop()
        if not isinstance(loop, Guest):
            return run(*args, **options)
        if take_over is not None and args[0] is not loop and not args[0].is_closed():
            take_over(loop, *args, **options)
        # Let asyncio see no running loop and no current task, and restore both afterwards.
        outer = switch_to(None)
        try:
            return run(*args, **options)
        finally:
            switch_to(*outer)

    return nested


def _take_all(guest: Guest, own: asyncio.AbstractEventLoop) -> None:
    for task in guest.unstarted_tasks():
        move_task(task, guest, own)


def _take_awaited(guest: Guest, own: asyncio.AbstractEventLoop, future: Any) -> None:
    """Move what `future` waits for. Other tasks of the hook stay, and run when it awaits."""
    unstarted = set(guest.unstarted_tasks())
    for awaited in dict.fromkeys(_futures_in(future, _DEPTH_MAX) if unstarted else ()):
        if awaited in unstarted:
            move_task(awaited, guest, own)
            continue
        # The result of `gather` moves once all its tasks have; those come earlier in this loop.
        children = _children(awaited)
        if children and all(child.get_loop() is own for child in children):
            move_future(awaited, own)
    if type(future) is asyncio.Future and future.get_loop() is guest and not future.done():
        move_future(future, own)
        _take_all(guest, own)  # any of them may be the one that sets its result


def _futures_in(value: object, depth: int) -> Iterator["asyncio.Future[Any]"]:
    """Yield the unfinished futures that a value refers to, each after those that it waits for."""
    parts: Iterable[object] = ()
    if isinstance(value, StockTask):
        # The plugins' loop wraps a task's coroutine in `Steps`, which has the real one as `inner`.
        parts = [getattr(value.get_coro(), "inner", value.get_coro())]
    elif isinstance(value, asyncio.Future):
        parts = _children(value)
    elif inspect.iscoroutine(value):
        parts = inspect.getcoroutinelocals(value).values()
    elif isinstance(value, list | tuple | set | frozenset):
        parts = value
    # A future adds no level: futures cannot wait for each other in a circle, but lists can.
    is_future = isinstance(value, asyncio.Future)
    if is_future or depth:
        for part in parts:
            yield from _futures_in(part, depth if is_future else depth - 1)
    if isinstance(value, asyncio.Future) and not value.done():
        yield value


def _children(future: "asyncio.Future[Any]") -> list["asyncio.Future[Any]"]:
    """Return the futures that a result of `gather` still waits for; of other futures, none."""
    return [child for child in getattr(future, "_children", ()) if not child.done()]
