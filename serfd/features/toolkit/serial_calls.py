"""`SerialCalls`: calls a plugin's function, plain or coroutine, and never twice at once."""

from collections import defaultdict
from collections.abc import Callable
from inspect import iscoroutine, iscoroutinefunction
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredLock
from twisted.python.failure import Failure

from serfd.plugin_host.api.plugin_agent import PluginAgent


class Ended(NamedTuple):
    """How a call has ended. Its exception is a value here, because it may even be SystemExit."""

    error: BaseException | None


class _Locks(defaultdict[tuple[str, str], DeferredLock]):
    """By plugin and name. They outlast a reload, as the thread of a replaced plugin may."""

    def __init__(self) -> None:
        super().__init__(DeferredLock)


class SerialCalls:
    """Calls one function, one call at a time.

    A call that was cancelled may go on, in a thread or while it cleans up. The next one waits.
    """

    def __init__(self, agent: PluginAgent, name: str, function: Callable[[Any], object]) -> None:
        """The calls of all instances with the same plugin and `name` exclude each other."""
        self._agent = agent
        self._function = function
        self._lock = agent.shared(_Locks)[agent.plugin, name]

    def idle(self) -> Deferred[None]:
        """Return a Deferred that fires when all calls so far have really ended."""
        return self._lock.run(lambda: None)

    def call(self, argument: object) -> Deferred[Ended]:
        """Call the function; a plain one in a thread. Wait for `idle` first.

        Cancelling fails the result at once. It also cancels a coroutine, and keeps a plain function
        from beginning if it is still waiting for a thread.
        """
        tasks: list[Deferred[object]] = []
        is_cancelled = False

        def cancel(_: object) -> None:
            nonlocal is_cancelled
            is_cancelled = True
            for task in tasks:
                task.cancel()

        def invoke() -> object:
            returned = None if is_cancelled else self._function(argument)
            if isinstance(returned, Deferred):
                raise TypeError("a plain function runs in a thread; use async def to use the agent")
            return returned

        # A result that is a coroutine runs as a task, and the lock is held until that has ended.
        def finish(returned: object) -> Deferred[object] | None:
            if not iscoroutine(returned):
                return None
            if is_cancelled:
                returned.close()
                return None
            tasks.append(self._agent.as_task(returned))
            return tasks[0]

        def begin() -> Deferred[object] | None:
            if iscoroutinefunction(self._function):
                return finish(invoke())
            return self._agent.in_thread(invoke).addCallback(finish)

        def end(outcome: object) -> None:
            if not is_cancelled:
                result.callback(Ended(outcome.value if isinstance(outcome, Failure) else None))

        result: Deferred[Ended] = Deferred(cancel)
        _ = self._lock.run(begin).addBoth(end)
        return result
