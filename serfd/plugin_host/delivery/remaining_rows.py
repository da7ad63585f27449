"""What becomes of the open rows of a plugin that stops, and has no successor.

They stay stored for the next start, are listed as not run, or are left to other members. Only
without a place to store them are they lost.
"""

import logging

from serfd.events import is_notice
from serfd.plugin_host.delivery import not_run
from serfd.plugin_host.delivery.context import DeliveryContext
from serfd.plugin_host.delivery.keeping import has_stand_ins
from serfd.plugin_host.delivery.option import Option
from serfd.plugin_host.delivery.row import Row

log = logging.getLogger("serfd.hooks.runner")


def close_remaining_rows(context: DeliveryContext, option: Option) -> None:
    """Close all open rows."""
    table = context.table
    table.drop([row for row in table.open.values() if is_notice(row.event)])  # they are made again
    if context.is_removed and not context.plugin.durable:
        _list_for_removal(context, option)
    leave_stored(context)
    table.drop([row for row in table.open.values() if row.is_detached])  # other members have them
    rows = list(table.open.values())
    if unfinished := [row for row in rows if not table.runs_last_program(row)]:
        _report_dropped(context, option, unfinished)
    table.drop(rows)


def leave_stored(context: DeliveryContext) -> None:
    """Close the rows that are stored, and leave them to the plugin's next start."""
    table = context.table
    rows = (row for row in table.open.values() if not row.opening.is_transient)
    if kept := [row for row in rows if table.store.stores(row.event)]:
        table.withdraw(kept)
        table.drop(kept, stay_stored=True)
        log.info("plugin %s: stopping, %d waiting events are kept", context.plugin.name, len(kept))


def _list_for_removal(context: DeliveryContext, option: Option) -> None:
    table = context.table
    running = [run.event for run in table.running()]
    rows = [
        row
        for row in table.open.values()
        if row.opening.handlers
        and not (row.opening.is_transient or row.is_detached or row.event in running)
    ]
    if not rows or option.has_heirs_for(rows):
        return
    for row in rows:
        table.list_not_run(row, not_run.REMOVED)
    line = "plugin %s: removed, %d waiting event(s) do not run; see serfctl deliveries"
    log.warning(line, context.plugin.name, len(rows))
    context.tally.lost(len(rows))


def _report_dropped(context: DeliveryContext, option: Option, rows: list[Row]) -> None:
    plugin = context.plugin
    if context.table.store.is_stored or plugin.durable:
        line = "plugin %s: stopping, %d waiting changes are not delivered"
        log.info(line, plugin.name, len(rows))
        if not (plugin.traits.takes_resync or has_stand_ins(plugin)):  # nothing makes up for them
            for row in rows:
                if row.opening.handlers:
                    context.table.list_not_run(row, not_run.STOPPED)
    elif option.has_heirs_for(rows):
        log.info("plugin %s: stopping, %d events are left to other members", plugin.name, len(rows))
    else:
        context.tally.lost(len(rows))
        log.warning("plugin %s: stopping, %d waiting events are dropped", plugin.name, len(rows))
