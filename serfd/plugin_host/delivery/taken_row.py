"""`TakenRow`: the host's side of a plugin's `Work` for one row."""

from collections.abc import Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import NO_RUNS, Runs
from serfd.base.text import escape_line
from serfd.config.redaction import redacted
from serfd.events import ServiceEvent
from serfd.plugin_host.delivery import not_run
from serfd.plugin_host.delivery.deliveries import Deliveries
from serfd.plugin_host.delivery.endings import (
    Finished,
    Left,
    Ongoing,
    Postponed,
    WorkEnding,
    WorkError,
    WorkFailed,
)
from serfd.plugin_host.delivery.lane import Lane, lane_for
from serfd.plugin_host.delivery.programs import PID_FILES, ScriptRun, pid_until_called
from serfd.plugin_host.delivery.row import Row, id_of
from serfd.system.subprocesses.process import ProcessResult
from serfd.system.subprocesses.stored_script import ExitFile


class TakenRow:
    """Lets a plugin's work store its progress and run its programs, and takes its ending.

    It lives in the daemon. The work may outlast its lane, as a script outlasts a reload or a stop.
    """

    def __init__(self, deliveries: Deliveries, row: Row, folder: Path | None) -> None:
        """`folder` has the lanes' files; None if the plugin stores none."""
        self._deliveries = deliveries
        self._table = deliveries.table
        self._row = row
        self._folder = folder
        self._is_written = False
        """Whether a later daemon would know of the next program."""

    def save(self, runs: Runs) -> None:
        """Store the row's records, without waiting for the disk."""
        self._table.set_runs(self._row, dict(runs))
        self._table.store.update([self._row])

    def begin(self, runs: Runs, *, may_reset_host: bool) -> Deferred[bool]:
        """Store records that say that something runs; fire with whether it may start now.

        Work that ends the daemon at once must not find its record still waiting.
        """
        return Deferred.fromCoroutine(self._begin(dict(runs), may_reset_host=may_reset_host))

    def run(
        self, shown: str, token: str, argv: Sequence[str], env: dict[str, str], **how: Any
    ) -> Deferred[ProcessResult]:
        """After `begin`, run a program like `agent.run`. It is listed, and holds its lane.

        The list calls it `shown`, and `token` names this execution for `WorkLink.exit_of`.
        """
        table = self._table
        agent = self._deliveries.context.plugin.agent
        event = self._row.event
        lane = lane_for(event)
        event_id = id_of(event)
        how["pid_file"] = ""
        if self._folder is not None:
            pid_file = self._folder / PID_FILES[lane]
            how["pid_file"] = str(pid_file)
            agent._agent.pid_files.purposes[pid_file] = event_id
            if self._is_written:  # on a disk that hangs, its parent would hang too
                how["exit_file"] = ExitFile(token, f"{self._folder}/{lane}.exit")
        self._is_written = False
        result = agent._agent.run(argv, env={**agent._environment, **env}, **how)
        find_pid = partial(pid_until_called, result)

        def record_exit(ended: ProcessResult) -> ProcessResult:
            table.exits[token] = ended.status or int(ended.timed_out)
            return ended

        run = ScriptRun(event, escape_line(shown), table.date(), find_pid, lane, event_id)
        table.programs.append(run)
        self._deliveries.hook_ended()
        return result.addCallback(record_exit)

    def report_failure(self, report: WorkError) -> None:
        """Give the row an error, although its work may go on."""
        attempts = self._row.earlier_attempts + report.attempts
        detail = redacted(report.detail)
        error = redacted(report.error)
        self._table.note_error(self._row, attempts=attempts, detail=detail, error=error)
        self._table.note_doubt(self._row, is_silent=report.is_silent, is_unseen=report.is_unseen)
        if self._lane() is not None:
            self._deliveries.results.list_early(self._row)

    def end(self, ending: WorkEnding | Ongoing) -> None:
        """Take the ending of the work. Only `Work` calls this."""
        match ending:
            case Finished(state, detail, by):
                self._finished(Finished(state, redacted(detail), by))
            case WorkFailed():
                self._failed(ending)
            case Left(failure):
                self._left(failure)
            case Ongoing(awaited):
                if (lane := self._lane()) is not None:
                    self._table.detach(self._row, awaited)
                    lane.finish(ending)

    async def _begin(self, runs: Runs, *, may_reset_host: bool) -> bool:
        row = self._row
        if not self._is_wanted:
            return False
        self._table.stage_runs(row, runs)
        if await self._table.store.before_work(row, may_reset_host=may_reset_host):
            self._is_written = True
        if not (row.runs is runs and self._is_wanted):
            return False  # the table takes the records back when the row leaves its lane
        self._table.confirm_runs(row)
        return True

    def _finished(self, ending: Finished) -> None:
        if lane := self._lane():
            self._table.set_runs(self._row, NO_RUNS)
            lane.finish(ending)
        elif self._has_no_heir:
            self._table.set_runs(self._row, NO_RUNS)
            self._table.end(self._row, ending.state, detail=ending.detail, by=ending.by)

    def _failed(self, ending: WorkFailed) -> None:
        row = self._row
        self.report_failure(ending.report)
        lane = self._lane()
        if lane is None and not self._has_no_heir:
            return
        self._table.set_runs(row, dict(ending.runs))
        if lane is None:
            self._deliveries.results.list_failed(row, is_lost=ending.is_lost)
        elif self._is_never_listed:
            lane.finish(Finished(OutcomeState.NONE, row.detail))
        else:
            if ending.may_repeat:
                self._table.store.update([row])
            lane.finish(ending)

    def _left(self, failure: str) -> None:
        if lane := self._lane():
            lane.finish(Postponed(inf))
        elif self._is_orphaned and failure:
            self._table.fail_unlisted(self._row, redacted(failure))
        elif self._is_orphaned and self._deliveries.context.is_removed:
            self._table.list_not_run(self._row, not_run.REMOVED)

    def _lane(self) -> Lane | None:
        """Return the lane that still waits for this work."""
        lanes = self._deliveries.lanes
        return next((lane for lane in lanes if lane.row is self._row and lane.is_working), None)

    @property
    def _is_wanted(self) -> bool:
        """Whether this instance is to go on with the row."""
        row = self._row
        return self._lane() is not None and bool(row.key) and not row.opening.is_skipped

    @property
    def _has_no_heir(self) -> bool:
        """Whether work without a lane still decides. Otherwise a successor reads its records."""
        return self._row.is_detached or self._is_orphaned

    @property
    def _is_orphaned(self) -> bool:
        """Whether a stop has closed the row without a result."""
        row = self._row
        return not (row.key or row.opening.is_transient or row.state is OutcomeState.SKIPPED)

    @property
    def _is_never_listed(self) -> bool:
        """`Resync` repeats its rows itself, and the plugin lists the failures of its own events."""
        row = self._row
        is_own = row.opening.is_transient and isinstance(row.event, ServiceEvent)
        return is_own or self._deliveries.option.makes_up_for(row.event)
