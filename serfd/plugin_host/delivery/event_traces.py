"""Reads what the plugins' tables say about all user events at once, for the dashboard's list.

`outcome_lookup` searches a table for one event, which is too slow for hundreds.
"""

from collections.abc import Iterator, Mapping, Sequence

from serfd.agent.event_outcomes import EventTrace, OutcomeState
from serfd.events import UserEvent
from serfd.plugin_host.delivery.row import PastEvent, Row, identity_of
from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.delivery.table import Table


def traces_in(
    tables: Mapping[str, Table], runners: Mapping[str, PluginRunner], recent: Sequence[UserEvent]
) -> Iterator[EventTrace]:
    """Yield the traces of user events. Of those for one event and plugin, the last one holds.

    The `recent` events get a trace in each plugin that should know them, even if it does not.
    """
    for name, table in tables.items():
        runner = runners.get(name)
        if runner is None or "user_event" not in runner.plugin.hooks:
            yield from _ended(name, table)
        elif runner.plugin.traits.has_handlers:
            yield from _expected(name, runner, recent)
            yield from _ended(name, table)
            yield from _unfinished(name, runner)
        else:
            yield from _passed_on(name, runner, recent)


def _expected(
    plugin: str, runner: PluginRunner, recent: Sequence[UserEvent]
) -> Iterator[EventTrace]:
    """Yield the recent events that the plugin's filters match, and matched when they arrived."""
    terms = runner.deliveries.context.terms
    by_name = {event.name: event for event in recent}
    names = {name for name, event in by_name.items() if terms.matches(event)}
    # The ring does not keep `coalesce`, so its events may not equal those of the rows.
    unmatched = (row.event for row in runner.deliveries.table.unmatched)
    declined = {identity_of(it) for it in unmatched if type(it) is UserEvent and it.name in names}
    for event in recent:
        if event.name in names and identity_of(event) not in declined:
            yield EventTrace(event, plugin, OutcomeState.UNKNOWN)


def _ended(plugin: str, table: Table) -> Iterator[EventTrace]:
    for row in table.ended:
        yield EventTrace(row.event, plugin, row.state, _arrival_of(row), row.ended_at)
    for row in table.failed.values():
        if type(row.event) is UserEvent:
            yield EventTrace(row.event, plugin, OutcomeState.FAILED, row.arrived_at, row.ended_at)


def _unfinished(plugin: str, runner: PluginRunner) -> Iterator[EventTrace]:
    context = runner.deliveries.context
    for row, is_running, run, _ in runner.deliveries.schedule.unfinished():
        if type(row.event) is not UserEvent:
            continue
        if run or row.runs or not context.has_no_handler(row.event):
            state = OutcomeState.RUNNING if is_running else OutcomeState.WAITING
            yield EventTrace(row.event, plugin, state, row.arrived_at, row.opening.queued_at)


def _passed_on(
    plugin: str, runner: PluginRunner, recent: Sequence[UserEvent]
) -> Iterator[EventTrace]:
    """Yield the traces in a plugin without handlers, which only show when an event has arrived."""
    for row in runner.deliveries.table.unmatched:
        yield EventTrace(row.event, plugin, OutcomeState.NONE, row.arrived_at or row.ended_at)
    for event in recent:
        if event.name in runner.plugin.traits.unknown_outcomes:
            yield EventTrace(event, plugin, OutcomeState.UNKNOWN)


def _arrival_of(row: Row) -> float:
    return row.event.arrived_at if type(row.event) is PastEvent else row.arrived_at
