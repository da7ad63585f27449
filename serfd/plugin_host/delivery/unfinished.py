"""`unfinished`: the one answer to what runs and what waits in a plugin.

`serfctl deliveries`, `deliveries -all`, `event -wait` and the notes of `status` all read it, so
they cannot disagree. It keeps no state. It joins the plugin's mailbox with the runs of its scripts,
which can outlast their hook, a reload and their daemon.
"""

from collections.abc import Iterator
from typing import NamedTuple

from serfd.plugin_host.delivery.deliveries import Deliveries
from serfd.plugin_host.delivery.logbook import id_of
from serfd.plugin_host.delivery.logbook_entries import Logged, arrival_time
from serfd.plugin_host.delivery.script_runs import ScriptRun


class Unfinished(NamedTuple):
    """An event that is running or waiting."""

    event: Logged
    since: float | None
    """When it was queued, or else when its script began; None if it was queued before a restart."""
    key: int = 0
    """Its key in the mailbox; 0 if it has left that, and only its scripts remain."""
    is_running: bool = False
    run: ScriptRun | None = None
    waits_for: str = ""
    """For people: what the oldest event in the mailbox waits for."""


def unfinished(deliveries: Deliveries, now: float) -> Iterator[Unfinished]:
    """Yield the running events, and then the waiting ones in their order; `now` is the date."""
    book = deliveries.logbook
    runs = book.running()
    queued = deliveries.queued
    running_keys = set()
    for run in runs:
        candidates = (key for key in queued if key not in running_keys)
        key = next((key for key in candidates if id_of(queued[key]) == run.event_id), 0)
        running_keys.add(key)
        since = arrival_time(book.arrivals, key) if key else run.began
        yield Unfinished(queued.get(key, run.event), since, key, is_running=True, run=run)
    for place, (key, event) in enumerate(queued.items()):
        if key in running_keys:
            continue
        entry = Unfinished(event, arrival_time(book.arrivals, key), key)
        if runs and (key in deliveries.open or not place):
            yield entry._replace(waits_for="an earlier script")
        elif key in deliveries.open:  # between two runs
            yield entry._replace(waits_for="its turn, or the end of a pause")
        elif place:
            yield entry
        elif deliveries.is_in_call:
            yield entry._replace(is_running=True)
        else:
            yield entry._replace(waits_for=deliveries.awaited)
