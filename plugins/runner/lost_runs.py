"""`LostRun`: finds out what has become of a run that was under way when the plugin last ended.

After a reload, the earlier plugin still stores the result when the program ends. After a restart
of serfd or of the machine, nobody learns the exit status.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from serfd.hooks import Agent, Timer

from .history import EndedRun, KeptRuns
from .outcomes import Outcomes
from .timing import LOOK_INTERVAL

LOST: Final = "its result is lost, because serfd or the machine has stopped while it ran"


class LostRun:
    """Waits for the end of one run's program, and then reports its result or the loss of it."""

    def __init__(
        self,
        agent: Agent,
        job_name: str,
        outcomes: Outcomes,
        kept_runs: KeptRuns,
        *,
        is_running: Callable[[], bool],
        ended: Callable[[float, EndedRun | None], None],
    ) -> None:
        """`ended(date, record)` gets the run's date, and its record or None if that is lost."""
        self._agent = agent
        self._job_name = job_name
        self._outcomes = outcomes
        self._kept_runs = kept_runs
        self._is_running = is_running
        self._ended = ended
        self._run_id = outcomes[job_name].running
        self._date = outcomes[job_name].running_at
        # True at first, so that even a program that has just ended gets a whole interval in which
        # the earlier plugin can store its record.
        self._was_running = True
        self._timer = Timer.in_plugin(agent, self._look)
        self._timer.set(0)

    async def _look(self) -> None:
        """Poll the program; one interval after its end, read its record or store it as lost."""
        was_running = self._was_running
        self._was_running = self._is_running()
        self._timer.set(LOOK_INTERVAL)
        if was_running or self._was_running:
            return
        try:
            stored = await self._kept_runs.read(self._run_id)
            record = msgspec.json.decode(stored, type=EndedRun) if stored else None
        except (OSError, msgspec.MsgspecError):
            record = None
        self._timer.cancel()
        if record is None:
            self._agent.logger.warning("Job %r (%s): %s", self._job_name, self._run_id, LOST)
        self._ended(self._date, record)
        self._outcomes.ended(self._job_name, self._run_id)
        if record is None:
            lost = EndedRun(
                id=self._run_id,
                job=self._job_name,
                exit=None,
                seconds=0.0,
                stdout="",
                stderr=f"serfd: {LOST}\n",
                is_lost=True,
            )
            await self._kept_runs.keep(lost)
        else:
            # The earlier plugin has stored the record, so `kept_runs` does not know yet if it is a
            # failure.
            await self._kept_runs.list_failures()
