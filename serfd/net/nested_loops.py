"""Lets a hook call `asyncio.run`, or run a loop of its own, while the plugins' loop is running.

asyncio allows one running loop per thread and has no option for more, so its entry points are
wrapped. They behave as before under any other loop.
"""

import asyncio
from collections.abc import Callable
from functools import wraps
from typing import Any


def allow_inside(kind: type[asyncio.AbstractEventLoop]) -> None:
    """From now on, a loop of this kind pauses while its tasks run another loop."""
    for holder, name in (
        (asyncio, "run"),
        (asyncio.Runner, "run"),
        (asyncio.BaseEventLoop, "run_until_complete"),
        (asyncio.BaseEventLoop, "run_forever"),
    ):
        setattr(holder, name, _pausing(kind, getattr(holder, name)))


def _pausing(kind: type[asyncio.AbstractEventLoop], run: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(run)
    def nested(*args: Any, **options: Any) -> Any:
        loop = asyncio._get_running_loop()
        if not isinstance(loop, kind):
            return run(*args, **options)
        if (task := asyncio.current_task(loop)) is not None:
            asyncio._leave_task(loop, task)
        asyncio._set_running_loop(None)
        try:
            return run(*args, **options)
        finally:
            asyncio._set_running_loop(loop)
            if task is not None:
                asyncio._enter_task(loop, task)

    return nested
