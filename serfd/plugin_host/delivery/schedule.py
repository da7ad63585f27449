"""`Schedule`: says which row is next in a lane, and what it still waits for.

Before a row begins, it waits for its pause, for an earlier program, for the disk, and for the
option, in this order.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from serfd.events import UserEvent
from serfd.plugin_host.delivery.ahead import Ahead
from serfd.plugin_host.delivery.context import DeliveryContext
from serfd.plugin_host.delivery.lane import IDLE, Lane, Wait, lane_for
from serfd.plugin_host.delivery.option import Option
from serfd.plugin_host.delivery.plugin_state import DELIVERING, PluginState
from serfd.plugin_host.delivery.programs import ScriptRun
from serfd.plugin_host.delivery.row import Opening, Row, id_of

LOOK_AGAIN = 0.2
"""Seconds between looks at a program that an earlier daemon or instance has started."""
_EARLIER_PROGRAM = Wait(LOOK_AGAIN, "an earlier script")
_NEXT_ITERATION = Wait(0.0, is_due=True)


class Unfinished(NamedTuple):
    """An open row, or a program that has outlasted its row, as an operator sees it."""

    row: Row
    is_running: bool = False
    run: ScriptRun | None = None
    waits_for: str = ""


class Schedule:
    """Picks the next row of a lane, and says what it still waits for. It changes no row."""

    def __init__(
        self, context: DeliveryContext, option: Option, ahead: Ahead, lanes: Sequence[Lane]
    ) -> None:
        """`lanes` may gain a second one. If the terms ask for one again, that stays idle."""
        self._context = context
        self._table = context.table
        self._option = option
        self._ahead = ahead
        self._lanes = lanes

    def first(self, lane: Lane) -> Row | None:
        """Return the waiting row whose turn is next in a lane."""
        rows = self._table.open
        waiting = self._table.waiting
        if self._context.terms.lanes > 1:
            return rows.get(waiting.first(is_change=lane.kind == "members"))
        if lane is not self._lanes[0]:
            return None
        row = rows.get(waiting.first())
        if row is not None and row.pacing.due and self._may_be_overtaken(row):
            change = rows.get(waiting.first(is_change=True), row)
            return row if self._goes_before(row, change) else change
        return row

    def is_first(self, row: Row) -> bool:
        """Return whether a waiting row is the next in its lane."""
        return any(self.first(lane) is row for lane in self._lanes)

    def is_about_to_begin(self, row: Row) -> bool:
        """Return whether a waiting row is the next in a lane that is idle."""
        return any(lane.row is None and self.first(lane) is row for lane in self._lanes)

    def next_row(self, lane: Lane) -> Row | Wait:
        """Return the row that begins now in a lane, or else why none does."""
        row = self.first(lane)
        if row is None and not (lane is self._lanes[0] and self._option.has_made_up_row):
            return IDLE
        if row is not None and (pause := self._pause_before(row)):
            return pause
        if self._is_occupied(lane):
            return _EARLIER_PROGRAM
        if not lane.has_time:
            return _NEXT_ITERATION
        if row is not None:
            is_owed = not self._context.has_no_handler(row.event)
            store = self._table.store
            if not store.is_ready(row, lane.wake, ahead=self._ahead.size, is_owed=is_owed):
                return IDLE
        return self._option.next_row(row) or IDLE

    def unfinished(self) -> Iterator[Unfinished]:
        """Yield what runs, and then what waits, in order."""
        table = self._table
        rows = dict(sorted(table.open.items()))
        first_runs = {(run.lane, run.event_id): run for run in reversed(table.running())}
        for run in reversed(first_runs.values()):  # a hook may run several programs at once
            key = next((key for key, row in rows.items() if id_of(row.event) == run.event_id), 0)
            row = rows.pop(key) if key else Row(run.event, opening=Opening(run.began))
            yield Unfinished(row, is_running=True, run=run)
        reasons = {key: row.detail for key, row in rows.items() if row.is_detached}
        for lane in self._lanes:
            first = lane.row or self.first(lane)
            if first is None or first.key not in rows:
                continue
            reasons[first.key] = self._awaited(lane, first)
            if lane.row is not None and not reasons[first.key]:
                yield Unfinished(rows.pop(first.key), is_running=True)
        for key, row in rows.items():
            reason = reasons.get(key, _EARLIER_PROGRAM.reason if table.programs else "")
            yield Unfinished(row, waits_for=reason)

    def _awaited(self, lane: Lane, first: Row) -> str:
        if lane.row is not None:
            return self._option.awaited(first)
        if self._context.is_removed:
            return "its plugin, which is not loaded"
        if self._context.state() not in DELIVERING:
            return "the plugin to start"
        return self._option.awaited(first) or lane.wait.reason

    def _may_be_overtaken(self, row: Row) -> bool:
        """Return whether a postponed user event would hold changes up for over `hook_timeout`."""
        context = self._context
        if type(row.event) is not UserEvent or not context.terms.lets_changes_pass:
            return False
        waited = self._table.date() - row.opening.queued_at if row.opening.queued_at else 0.0
        pause = row.pacing.due - context.clock.seconds()
        return bool(waited + pause >= context.plugin.agent.hook_timeout)

    def _goes_before(self, user_event: Row, change: Row) -> bool:
        """Return whether a user event takes its turn back from a change that is postponed too."""
        # With `once`, the user event may be due for long, while another member has its turn.
        if not change.pacing.due or self._context.terms.shares_events:
            return False
        return user_event.pacing.due <= max(change.pacing.due, self._context.clock.seconds())

    def _pause_before(self, row: Row) -> Wait | None:
        """Return the rest of the row's own pause, or of the plugin's backoff, which a stop ends."""
        context = self._context
        if not (row.pacing.due or context.policy.has_failures):
            return None
        now = context.clock.seconds()
        is_stopping = context.state() is PluginState.DRAINING
        due = max(row.pacing.due, 0.0 if is_stopping else context.policy.backoff_ends_at)
        if due - now < 1e-6:  # a timer may ring that much too early
            return None
        return Wait(due - now, "the end of a pause", is_due=row.pacing.due <= now)

    def _is_occupied(self, lane: Lane) -> bool:
        """Whether the other lane, or an earlier instance or daemon, still works in this one."""
        if len(self._lanes) == 1 and not self._table.programs:
            return False
        kinds = {lane_for(other.row.event) for other in self._lanes if other.row is not None}
        kinds.update(run.lane for run in self._table.running())
        return lane.kind in kinds if self._context.terms.lanes > 1 else bool(kinds)
