"""`Waiter`: with `wait`, lets an event's hook last as long as its scripts, and fail with them.

serfd delivers the event of a failed hook again. So a `Progress` notes for which parts of the event
each script has succeeded, and `Receipts` keeps it on disk.
"""

import hashlib
from collections.abc import Sequence

from twisted.internet.defer import Deferred

from serfd.hooks import Agent, CommandError, RetryLater
from serfd.hooks._bundled import has_state_dir, options_of, script_link_of

from .invoker import Invoker
from .queues import ScriptQueues
from .receipts import Progress, Receipts
from .run import Run

LOOK_AGAIN = 0.5
"""Seconds for which an event is postponed while an earlier script still runs."""


class Waiter:
    """Runs one script at a time. For a repeated event, it skips those that have succeeded."""

    def __init__(self, agent: Agent, queues: ScriptQueues, invoker: Invoker) -> None:
        self._agent = agent
        self._queues = queues
        self._invoker = invoker
        folder = agent.state_dir if has_state_dir(agent) else None
        self._pid_file = str(folder / "script.pid") if folder else ""
        self._receipts = Receipts(agent, folder)
        self._progress: Progress | None = None
        """The progress of the latest event with scripts; None before the first."""
        self._is_stopping = False
        agent.at_stop(self._note_stop)

    async def handle(self, runs: Sequence[Run]) -> None:
        """Run the scripts of the event whose hook is under way. Raises CommandError if any fails.

        Cancelling leaves a running script alone, because it may be restarting serfd.
        """
        try:
            # A script may still run from before a restart or reload, or from a cancelled hook.
            is_left_running = self._pid_file and self._agent.running_for(self._pid_file) is not None
            if self._queues.holds_up_event() or is_left_running:
                raise RetryLater(LOOK_AGAIN)
            # An attempt at the event may have begun before, even before a restart.
            mailbox_key, is_repeated = script_link_of(self._agent).begin_attempt()
            keys = {run: _keys(mailbox_key, run, runs[:index]) for index, run in enumerate(runs)}
            progress = (self._progress or await self._receipts.load()) if is_repeated else None
            # Progress that shares no key with these runs is that of another event.
            if not progress or all(map(progress.begun.keys().isdisjoint, keys.values())):
                progress = Progress()
            self._progress = progress
            for run in runs:
                # All runs of the event collect the output of failed scripts in one list.
                run.failed_outputs = runs[0].failed_outputs
                await self._complete(run, keys[run], progress)
            if errors := [run.error for run in runs if not run.has_succeeded]:
                await self._receipts.store(progress)
                raise CommandError("; ".join(errors))
            await self._receipts.delete()
        finally:
            for run in runs:
                if run.ended is None:  # it was never queued
                    run._end()

    async def _complete(self, run: Run, keys: list[str], progress: Progress) -> None:
        """Run a script for the parts of the event for which it has not succeeded yet."""
        run.is_awaited = True
        run.keep_parts([key not in progress.succeeded for key in keys])
        keys = [key for key in keys if key not in progress.succeeded]
        retries = options_of(self._agent).event_retries
        # A part that may run again has an empty reason, so `max` finds any reason not to.
        if why := max((progress.why_given_up(key, retries) for key in keys), default=""):
            self._invoker.failed(run, why)
            script_link_of(self._agent).forgo_retries()
        if why or not keys:
            run.has_succeeded = not keys
            run._end()
            return
        was_stopping = self._is_stopping

        def note_outcome(*, has_succeeded: bool) -> None:
            # If serfd began to stop during the script, that may be why it has failed, as when the
            # host reboots. Such a run counts as cut off, and not as a failure.
            if has_succeeded or self._is_stopping == was_stopping:
                progress.end(has_succeeded=has_succeeded)

        progress.begin(keys)
        await self._receipts.store(progress)
        run.pid_file = self._pid_file
        run.receipts = self._receipts.path
        run.ended = Deferred()
        run.when_over.append(note_outcome)
        self._queues.put([run])
        await run.ended

    def _note_stop(self) -> None:
        self._is_stopping = True


def _keys(mailbox_key: int, run: Run, earlier: Sequence[Run]) -> list[str]:
    """Return a key for each part of a run's input.

    Parts count singly, because the mailbox adds members to an event that waits for its retry, and
    `once` removes those that another member has handled.
    """
    occurrence = sum(earlier_run.script == run.script for earlier_run in earlier)
    common = ascii((mailbox_key, run.script, occurrence, run.event, run.variables)).encode()
    return [hashlib.sha256(common + part).hexdigest()[:32] for part in run.parts]
