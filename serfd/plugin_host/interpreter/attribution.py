"""`OWNER`: the plugin and the call from which running code descends."""

import asyncio
from collections.abc import Callable
from contextvars import Context, ContextVar
from typing import Any, NamedTuple, Protocol

from serfd.plugin_host.hook_calls import HookCall
from serfd.system.net.threads import CURRENT_POOL


class TaskKeeper(Protocol):
    """What the loop needs of a plugin's `PluginTasks`."""

    pool: str
    """The name of the plugin's threads."""
    has_stopped: bool
    """Whether the plugin has stopped, so that its timers are dropped."""

    @property
    def run(self) -> Callable[[HookCall, Callable[[], object]], object]:
        """Runs a callback, or a step of a task, that belongs to a call; never raises."""

    def adopt(self, task: asyncio.Task[Any], call: HookCall) -> None:
        """Take charge of a task that the plugin has created during a call."""


class Owner(NamedTuple):
    """The call of a plugin on whose behalf the loop works."""

    tasks: TaskKeeper
    call: HookCall

    def take_over(self, context: Context) -> None:
        """Become the `OWNER` in a context. Raises RuntimeError if that context is entered."""
        context.run(OWNER.set, self)
        context.run(CURRENT_POOL.set, self.tasks.pool)


OWNER: ContextVar[Owner | None] = ContextVar("owner", default=None)
"""Tasks and callbacks inherit it from the hook that creates them."""
