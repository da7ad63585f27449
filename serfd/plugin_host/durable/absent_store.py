"""`AbsentStore`: the journal of a plugin that is not loaded.

Only the plugin's options can say what becomes of its waiting events. So they stay in the file as
they are, unless an operator skips one.
"""

from collections.abc import Mapping, Sequence
from typing import override

from twisted.internet.defer import Deferred, succeed

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import UNTOUCHED, Fate, may_be_filter
from serfd.agent.mailbox import Pending
from serfd.plugin_host.delivery.lane import lane_for
from serfd.plugin_host.delivery.phases import FAILED
from serfd.plugin_host.delivery.programs import with_its_event
from serfd.plugin_host.delivery.row import Row, identity_of
from serfd.plugin_host.delivery.store import Store
from serfd.plugin_host.delivery.table import Table
from serfd.plugin_host.durable.failure_rows import FailureRows
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.plugin_host.durable.journal_file import Result
from serfd.plugin_host.durable.result_rows import ResultRows


class AbsentStore(Store):
    """Shows the stored events of a plugin that is not loaded, and stores their skips.

    See `Store` for the methods.
    """

    def __init__(
        self,
        journal: SqliteJournal,
        table: Table,
        results: ResultRows,
        exits: Mapping[str, int],
        *,
        takes_new: bool,
    ) -> None:
        """Fill the table. `exits` are its scripts' statuses; `FailureRows` has `takes_new`."""
        self._journal = journal
        events = journal.load()
        fates = journal.load_fates()
        stored_results = journal.take_results()
        results.load(stored_results)
        self._results = results
        self.keeps_results = bool(stored_results or events)
        self._keys = {identity_of(event): key for key, event in events.items()}
        self._failures = FailureRows(journal, table)
        self._failures.takes_new = takes_new
        self._failures.write(list(table.failed.values()))
        known = [*events.values(), *(row.event for row in table.failed.values())]
        table.programs = [with_its_event(run, known) for run in table.running()]
        for key, event in events.items():
            fate = fates.get(key, UNTOUCHED)
            is_running = any(run.event == event for run in table.programs)
            if is_running or table.row_of_failed(event):
                continue
            status = _status_of_scripts(fate, exits)
            if status is None:
                table.restore(key, event, fate.arrived_at)
            elif status:
                table.adopt(_failed_row(event, status, fate.arrived_at or table.date()))

    @override
    def end(self, key: int, result: Row | None) -> None:
        changes: dict[object, Result | None] = {}
        if result is not None and result.state is OutcomeState.SKIPPED:
            key = self._keys.pop(identity_of(result.event), key)
            if self.keeps_results:
                slot, stored = self._results.entry_for(result)
                changes[slot] = stored
        if key:
            changes[key] = None
        self._journal.change(changes)

    @override
    def list_failed(self, changed: Sequence[Row] = (), gone: Sequence[Row] = ()) -> None:
        self._failures.write(changed, gone)

    @override
    def confirm(self) -> Deferred[str]:
        if failure := self._journal.write_late():
            return succeed(failure)
        return self._journal.confirm()

    @override
    def close(self) -> Deferred[None]:
        return self._journal.close()


def _status_of_scripts(fate: Fate, exits: Mapping[str, int]) -> int | None:
    """Return the worst exit status of an event's scripts; None unless all have one."""
    unfinished = [record for record in fate.runs.values() if record.state != "succeeded"]
    if not fate.runs or any(record.token not in exits for record in unfinished):
        return None
    return max((exits[record.token] for record in unfinished), key=abs, default=0)


def _failed_row(event: Pending, status: int, date: float) -> Row:
    why = f"a script has outlasted its plugin: exit status {status}"
    is_silent = may_be_filter(status, lane_for(event))
    return Row(event, FAILED, ended_at=date, attempts=1, detail=why, error=why, is_silent=is_silent)
