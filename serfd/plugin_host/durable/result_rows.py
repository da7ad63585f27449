"""`ResultRows`: the form of a table's ended rows in the journal.

User events and changes each have `ENDED_MAX` slots, which are used in turn.
"""

from collections.abc import Sequence

from msgspec.structs import astuple

from serfd.agent.event_outcomes import OutcomeState
from serfd.base.text import cut, escape_line
from serfd.plugin_host.delivery.phases import Ended
from serfd.plugin_host.delivery.row import PastEvent, Row, past_of
from serfd.plugin_host.delivery.table import (
    ENDED_MAX,
    LATEST_MAX,
    RESULT_AGE_MAX,
    Table,
    interleaved,
)
from serfd.plugin_host.durable.journal_file import Entries, Result, ResultSlot

DETAIL_MAX = 200
"""The most characters of a stored result's detail."""


class ResultRows:
    """Keeps a table's results in its journal, so that an outcome outlasts a restart.

    A result has no payload, and no output of a script.
    """

    def __init__(self, table: Table, member: str, era: float) -> None:
        self._table = table
        self._member = member
        self._era = era
        self._last_user_event = self._last_change = 0
        """The serial numbers of the last results."""
        self._used: set[ResultSlot] = set()

    def load(self, results: Sequence[Result]) -> None:
        """Give the table the results of earlier daemons, which are sorted by their serials."""
        table = self._table
        # The table outlasts a plugin that a reload removes and adds again.
        is_new = not (table.ended or table.ended_changes)
        for result in results:
            if result.kind == "user":
                self._last_user_event = result.serial
            else:
                self._last_change = result.serial
            self._used.add(_slot_of(result))
            age = max(0.0, table.date() - result.time)
            is_own = result.member == self._member and result.era == self._era
            rows = table.ended if result.kind == "user" else table.ended_changes
            # Whatever its date, a result does not expire before an earlier one does.
            if is_new and is_own and (rows or age < RESULT_AGE_MAX):
                rows.append(self._row_of(result, age))
        if is_new:
            loaded = interleaved([table.ended, table.ended_changes])
            done = [row for row in loaded if row.state is not OutcomeState.FAILED]
            table.latest += done[-LATEST_MAX:]

    def entry_for(self, row: Row) -> tuple[ResultSlot, Result]:
        """Return what to store for a row that has ended, and where."""
        past = past_of(row)
        if past.kind == "user":
            self._last_user_event = serial = self._last_user_event + 1
        else:
            self._last_change = serial = self._last_change + 1
        detail = cut(escape_line(row.detail), DETAIL_MAX) if row.detail else ""
        ending = row.state.value, row.attempts, detail, row.by
        result = Result(serial, self._member, self._era, *ending, *astuple(past))
        slot = _slot_of(result)
        self._used.add(slot)
        return slot, result

    def clear(self) -> Entries:
        """Return the changes that remove all stored results."""
        used, self._used = self._used, set()
        return dict.fromkeys(used)

    def _row_of(self, result: Result, age: float) -> Row:
        past = PastEvent(*(getattr(result, name) for name in PastEvent.__struct_fields__))
        state = OutcomeState(result.state)
        return Row(
            past,
            Ended(state, result.by),
            ended_at=result.time,
            ended_tick=self._table.seconds() - age,
            attempts=result.attempts,
            detail=result.detail,
            error=result.detail if state is OutcomeState.FAILED else "",
        )


def _slot_of(result: Result) -> ResultSlot:
    first = 0 if result.kind == "user" else ENDED_MAX
    return ResultSlot(first + result.serial % ENDED_MAX)
