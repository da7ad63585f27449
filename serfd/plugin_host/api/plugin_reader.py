"""`PluginReader`: runs a plugin's function for each change that a drain waits for.

The daemon's `Readers` hands each change to this class as a numbered job, and gets the outcome back.
The class lives in the plugin's process.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable
from typing import Final, Protocol

from twisted.internet.defer import CancelledError, Deferred

from serfd.base.text import error_text
from serfd.config.redaction import redacted
from serfd.features.services.drain.drain_state import MaintenanceChange
from serfd.protocol.wire.drain_messages import Apply, Outcome
from serfd.system.tasks import Tasks
lazy from serfd.features.services.drain.readers import Readers

RETRY = 1.0
"""Seconds until a function that has raised an exception is called again."""


class _Agent(Protocol):
    """What a reader needs of `PluginAgent`, whose module imports this one."""

    plugin: str
    logger: logging.Logger

    def as_task[T](self, coro: Awaitable[T]) -> Deferred[T]: ...
    def failed(self, why: str) -> None: ...
    def sleep(self, seconds: float) -> Deferred[None]: ...


@dataclass(eq=False, repr=False)
class PluginReader:
    """A reader that a plugin has added with `add_reader`; `apply` is the plugin's function."""

    _agent: _Agent
    _readers: Final["Readers"]
    _apply: Callable[[MaintenanceChange], Awaitable[object] | None]
    _service: str

    def __post_init__(self) -> None:
        """Attach to the readers, until `stop`."""
        self._tasks = Tasks.in_plugin(self._agent)
        self._running: dict[int, Deferred[None]] = {}
        self._detach = self._readers.attach(self._agent.plugin, self._service, self._asked)

    def stop(self) -> None:
        """Detach, and cancel the calls that are running."""
        self._detach()
        self._running.clear()
        self._tasks.close()

    def _asked(self, job: int, member: str, request: Apply | None) -> None:
        """Begin a job for a change of `member`; without a request, cancel that job."""
        if request is None:
            running = self._running.pop(job, None)
            if running is not None:
                running.cancel()
            return
        change = MaintenanceChange(
            member,
            # The instance's id, or "" if the whole member has changed.
            request.instance,
            partial(self._explain, job),
            is_withdrawn=request.is_withdrawn,
            # With this, the plugin declares that its readers on other members wait for the same
            # work. If this node fails during the drain, their confirmation then counts for it.
            share=lambda name: self._readers.share(job, name),
        )
        applying = self._run(job, change)
        self._running[job] = self._tasks.start(applying, f"Applying a change of {member}")

    async def _run(self, job: int, change: MaintenanceChange) -> None:
        """Call the plugin's function until it succeeds, and then report the job as applied."""
        has_failed = False
        while True:
            try:
                result = self._apply(change)
                if isawaitable(result):
                    await result
                break
            except CancelledError:
                raise
            except Exception as error:
                if not has_failed:
                    self._agent.logger.exception("Applying a change of %s failed", change.member)
                    self._agent.failed(error_text(error))
                has_failed = True
                change.explain(redacted(error_text(error)))
            await self._agent.sleep(RETRY)
        self._readers.report(job, Outcome.APPLIED, "")

    def _explain(self, job: int, why: str, is_stuck: bool) -> None:  # noqa: FBT001 - a callback
        # This is behind `change.explain`, and tells the drain why the job is not applied yet. A
        # stuck reader keeps its old list on purpose, so a forced drain does not wait for it.
        self._readers.report(job, Outcome.STUCK if is_stuck else Outcome.PENDING, why)
