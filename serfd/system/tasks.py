"""`Tasks`: the coroutines that run in the background for one object."""

import logging
from collections.abc import Coroutine
from typing import Any, Protocol, Self

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from serfd.base.errors import NodeStopped

_log = logging.getLogger("serfd.agent")


class _PluginAgent(Protocol):
    @property
    def logger(self) -> logging.Logger: ...
    def as_task(self, coro: Any) -> Deferred[Any]: ...
    def failed(self, why: str) -> None: ...


class Tasks:
    """Starts coroutines that nobody awaits, logs their errors, and cancels them.

    It is true while one of them waits. The end of a `with` block closes it.
    """

    __slots__ = ("_agent", "_logger", "_waiting", "is_closed")

    def __init__(self, logger: logging.Logger = _log) -> None:
        """Twisted runs the coroutines. Those that may use asyncio need `Tasks.in_plugin`."""
        self._logger = logger
        self._agent: _PluginAgent | None = None
        self._waiting: dict[Deferred[Any], None] = {}
        self.is_closed = False

    @classmethod
    def in_plugin(cls, agent: _PluginAgent) -> Self:
        """Return tasks that run as with `agent.as_task`, and whose errors count as the plugin's."""
        tasks = cls(agent.logger)
        tasks._agent = agent
        return tasks

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start[T](self, work: Coroutine[Any, Any, T], what: str) -> Deferred[T | None]:
        """Run a coroutine up to its first wait, unless these tasks are closed.

        An error is logged as `WHAT failed`. The result never fails: it fires with what the
        coroutine returns, or else with None. Cancelling it cancels only this coroutine.
        """
        if self.is_closed:
            work.close()
            return succeed(None)
        task: Deferred[Any]
        task = Deferred.fromCoroutine(work) if self._agent is None else self._agent.as_task(work)
        return self._own(task, what)

    def cancel(self) -> None:
        """Raise CancelledError in each coroutine where it waits; new ones may start at once."""
        waiting, self._waiting = self._waiting, {}
        for task in waiting:
            task.cancel()

    def close(self) -> None:
        """Cancel the coroutines, and start no further one."""
        self.is_closed = True
        self.cancel()

    def _own(self, task: Deferred[Any], what: str) -> Deferred[Any]:
        self._waiting[task] = None
        _ = task.addBoth(self._ended, task, what)
        if self.is_closed:  # by the coroutine's first step
            self.cancel()
        return task

    def _ended(self, outcome: object, task: Deferred[Any], what: str) -> object:
        self._waiting.pop(task, None)
        if not isinstance(outcome, Failure):
            return outcome
        if not outcome.check(CancelledError, NodeStopped):
            self._logger.error("%s failed", what, extra={"details": outcome})
            if self._agent is not None:
                # The error's message may quote a secret, which only the log hides.
                self._agent.failed(f"{what} failed: {type(outcome.value).__name__}")
        return None
