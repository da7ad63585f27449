"""`LostRun`: finds out what has become of a run that was under way when the plugin last ended.

After a reload, the earlier plugin still stores the result when the program ends. After a restart
of serfd or of the machine, nobody learns the exit status.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final

import msgspec

from serfd.hooks import Agent, Timer

from .history import EndedRun, KeptRuns
from .outcomes import JobOutcomes
from .timing import LOOK_INTERVAL

LOST: Final = "its result is lost, because serfd or the machine has stopped while it ran"


@dataclass(eq=False, repr=False)
class LostRun:
    """Waits for the end of one run's program, and then reports its result or the loss of it."""

    agent: Agent
    job_name: str
    outcomes: JobOutcomes
    kept_runs: KeptRuns
    _: KW_ONLY
    is_running: Callable[[], bool]
    ended: Callable[[float, EndedRun | None], None]
    """Gets the run's date, and its record or None if that is lost."""
    report_loss: Callable[[str], None]
    """Gets the id of a run whose result is lost."""

    def __post_init__(self) -> None:
        self._run_id = self.outcomes[self.job_name].running
        self._date = self.outcomes[self.job_name].running_at
        # True at first, so that even a program that has just ended gets a whole interval in which
        # the earlier plugin can store its record.
        self._was_running = True
        self._timer = Timer.in_plugin(self.agent, self._look)
        self._timer.set(0)

    async def _look(self) -> None:
        """Poll the program; one interval after its end, read its record or store it as lost."""
        was_running = self._was_running
        self._was_running = self.is_running()
        self._timer.set(LOOK_INTERVAL)
        if was_running or self._was_running:
            return
        try:
            stored = await self.kept_runs.read(self._run_id)
            record = msgspec.json.decode(stored, type=EndedRun) if stored else None
        except OSError, msgspec.MsgspecError:
            record = None
        self._timer.cancel()
        if record is None:
            self.agent.logger.warning("Job %r (%s): %s", self.job_name, self._run_id, LOST)
        self.ended(self._date, record)
        self.outcomes.ended(self.job_name, self._run_id)
        if record is None:
            self.report_loss(self._run_id)
            lost = EndedRun(
                id=self._run_id,
                job=self.job_name,
                exit=None,
                seconds=0.0,
                stdout="",
                stderr=f"serfd: {LOST}\n",
                is_lost=True,
            )
            await self.kept_runs.keep(lost)
        else:
            # The earlier plugin has stored the record, so `kept_runs` does not know yet if it is a
            # failure.
            await self.kept_runs.list_failures()
