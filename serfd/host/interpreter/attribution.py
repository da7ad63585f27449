"""Tells which plugin running code belongs to, so that its time limit applies and logs name it.

Code that descends from a hook has the plugin in its context, as `OWNER`. Code that was entered in
another way, such as a callback of Twisted or a coroutine that a thread has sent, is recognized by
the modules on its stack.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context, ContextVar
from types import FrameType
from typing import Any, NamedTuple, Protocol
from weakref import WeakKeyDictionary

from serfd.host.hook_calls import HookCall
from serfd.host.interpreter import plugin_code
from serfd.host.interpreter.plugin_code import callers, module_of
from serfd.net.threads import CURRENT_POOL


class Tasks(Protocol):
    """What the loop needs of a plugin's `PluginTasks`."""

    pool: str
    """The name of the plugin's threads."""
    has_stopped: bool
    """Whether the plugin has stopped, so that its timers are dropped."""
    run: Callable[[HookCall, Callable[[], object]], object]
    """Runs a callback, or a step of a task, that belongs to a call; never raises."""

    def adopt(self, task: "asyncio.Task[Any]", call: HookCall) -> None:
        """Take charge of a task that the plugin has created during a call."""


class Owner(NamedTuple):
    """The call of a plugin on whose behalf the loop works."""

    tasks: Tasks
    call: HookCall

    def take_over(self, context: Context) -> None:
        """Become the `OWNER` in a context. Raises RuntimeError if that context is entered."""
        context.run(OWNER.set, self)
        context.run(CURRENT_POOL.set, self.tasks.pool)


OWNER: ContextVar[Owner | None] = ContextVar("owner", default=None)
"""Tasks and callbacks inherit it from the hook that creates them."""


class Author(Protocol):
    """A plugin, as the party that is charged for its code when no hook has called that code."""

    name: str

    @property
    def time_max(self) -> float:
        """Seconds for which its code may block."""

    def owner(self, call: HookCall) -> Owner:
        """Return an owner for the tasks and callbacks that this code creates."""

    def blocked(self, call: HookCall, seconds: float, place: str, *, was_interrupted: bool) -> None:
        """Count and log that this code has blocked the process; `place` is its stack."""


class Authors:
    """The plugins of one daemon. A simulated cluster has several daemons that run the same code.

    A plugin that has stopped stays here for as long as anything that it left behind has its agent.
    """

    def add(self, author: Author, module: str) -> None:
        """Attribute the code of a module to a plugin, and that of the module's whole package."""
        # All daemons in the process share this entry, so each author is stored with its daemon.
        code = plugin_code.enter(module)
        code.authors = WeakKeyDictionary({**code.authors, author: (self, module)})

    def of(self, frame: FrameType) -> Author | None:
        """Return the plugin whose code a frame runs.

        If a package has several plugins, it is the one whose module's path shares the most with the
        frame's. Among equals it is the one that was added last.
        """
        module = module_of(frame)
        authors = plugin_code.of_module(module).authors
        if not authors:
            return None
        homes = {author: home for author, (daemon, home) in authors.items() if daemon is self}
        return max(reversed(homes), key=lambda author: _shared(homes[author], module), default=None)

    def on_stack(self, frame: FrameType | None) -> list[tuple[FrameType, Author]]:
        """Return the calls of plugins' code that led to a frame, the innermost first."""
        calls = []
        for caller in callers(frame):
            author = self.of(caller)
            if author is not None:
                calls.append((caller, author))
        return calls


def _shared(one: str, other: str) -> int:
    """Return the number of equal names at the beginning of two dotted paths."""
    ours = one.split(".")
    theirs = other.split(".")
    return max(length for length in range(len(ours) + 1) if ours[:length] == theirs[:length])


def call_of(frame: FrameType) -> HookCall:
    """Return a frame's function as the log names it."""
    return HookCall(frame.f_code.co_name, about="()")
