"""Puts the user events of all plugins' tables into one order, for `serfctl outcome`.

Lamport times begin anew after a cold start, and a clock can be set back. So each plugin's own order
holds, and dates decide only what that leaves open.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from math import inf

from msgspec.structs import replace

from serfd.plugin_host.delivery.row import Logged, PastEvent, past_of
from serfd.plugin_host.delivery.table import Table


def events_in(tables: Iterable[Table], is_wanted: Callable[[Logged], bool]) -> Iterator[PastEvent]:
    """Yield the wanted events, the oldest first, once for each plugin that has them."""
    lines = [line for table in tables for line in _lines_of(table, is_wanted) if line]
    # For each event, the number of lines in which another one must come first.
    held = Counter(past.digest for line in lines for past in list(line)[1:])
    while lines:
        line = min(lines, key=lambda it: (held[it[0].digest] > 0, it[0].time, it[0].ltime))
        yield line.popleft()
        if line:
            held[line[0].digest] -= 1
        else:
            lines.remove(line)


def _lines_of(table: Table, is_wanted: Callable[[Logged], bool]) -> list[deque[PastEvent]]:
    """Return a table's results followed by its open rows, and the failures that have neither."""
    in_order: dict[bytes, PastEvent] = {}
    for row in table.ended:
        if is_wanted(row.event):
            past = past_of(row)
            in_order.setdefault(past.digest, past)
    failed = [past_of(row) for row in table.failed.values() if is_wanted(row.event)]
    others = {past.digest: past for past in failed if past.digest not in in_order}
    for _, row in sorted(table.open.items()):
        if is_wanted(row.event):
            past = replace(past_of(row), time=row.arrived_at or inf)
            if past.digest not in others:  # a retry makes no event newer
                in_order.setdefault(past.digest, past)
    return [deque(in_order.values()), deque(others.values())]
