"""Tells which plugin running code belongs to, so that it gets that plugin's limit and is named.

Code that descends from a hook has the plugin in its context, as `OWNER`. Code that was entered in
another way, such as a callback of Twisted or a coroutine that a thread has sent, is recognized by
the modules on its stack.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextvars import Context, ContextVar
from types import FrameType
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from serfd.host.hook_calls import HookCall


class Owner(Protocol):
    """The call of a plugin on whose behalf the loop works."""

    @property
    def has_stopped(self) -> bool:
        """Whether the plugin has stopped, so that its timers are dropped."""

    def run(self, step: Callable[[], object]) -> None:
        """Run a callback, or a step of a task; never raises."""

    def adopt(self, task: "asyncio.Task[Any]") -> None:
        """Take charge of a task that the plugin has created."""

    def take_over(self, context: Context) -> None:
        """Become the `OWNER` in a context. Raises RuntimeError if that context is entered."""


OWNER: ContextVar[Owner | None] = ContextVar("owner", default=None)
"""Tasks and callbacks inherit it from the hook that creates them."""


class Author(Protocol):
    """A plugin, as code that no hook has called is charged to it."""

    name: str

    @property
    def time_max(self) -> float:
        """Seconds for which its code may block."""

    def owner(self, call: HookCall) -> Owner:
        """Return an owner for the tasks and callbacks that this code creates."""

    def blocked(self, call: HookCall, seconds: float, place: str, *, was_interrupted: bool) -> None:
        """Count and log that this code has blocked the process; `place` is its stack."""


class Authors:
    """The plugins of one process, by their modules.

    A plugin that has stopped stays here for as long as anything that it left behind has its agent.
    """

    def __init__(self) -> None:
        self._by_package: dict[str, WeakKeyDictionary[Author, list[str]]] = {}
        """Each plugin with the name of its module, split at the dots; the newest comes last."""

    def add(self, author: Author, module: str) -> None:
        """Attribute the code of a module to a plugin, and that of the module's whole package."""
        path = module.split(".")
        if path[0] != "serfd":
            # A new mapping, because other threads read it.
            by_package = {name: known for name, known in self._by_package.items() if known}
            by_package[path[0]] = WeakKeyDictionary({**by_package.get(path[0], {}), author: path})
            self._by_package = by_package

    def of(self, frame: FrameType) -> Author | None:
        """Return the plugin whose code a frame runs.

        Of the plugins in one package it is the nearest, and of those in one module the newest.
        """
        path = module_of(frame).split(".")
        known = list(self._by_package.get(path[0], {}).items())
        if not known:
            return None
        return max(reversed(known), key=lambda each: _shared(each[1], path))[0]

    def on_stack(self, frame: FrameType | None) -> list[tuple[FrameType, Author]]:
        """Return the calls of plugins' code that led to a frame, the innermost first."""
        return [(each, author) for each in callers(frame) if (author := self.of(each)) is not None]


def _shared(one: list[str], other: list[str]) -> int:
    """Return the number of equal names at the beginning of two paths."""
    return max(length for length in range(len(one) + 1) if one[:length] == other[:length])


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame, its caller, and so on."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code a frame runs."""
    return str(frame.f_globals.get("__name__"))


def call_of(frame: FrameType) -> HookCall:
    """Return a frame's function as the log names it."""
    return HookCall(frame.f_code.co_name, about="()")
