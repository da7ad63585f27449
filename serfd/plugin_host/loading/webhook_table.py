"""What the host reads from the table of the bundled plugin `webhook`, even before that starts.

The plugin checks its settings itself, so an invalid value here only needs to do no harm.
"""

from collections.abc import Mapping
from typing import Any

from serfd.config.outside_types import typed


def user_filters(table: Mapping[str, Any]) -> frozenset[str]:
    """Return the entries of `events` that select user events: `user` for all, or `user:NAME`."""
    events = typed(table.get("events", []), tuple[str, ...])
    if not isinstance(events, list | tuple):
        return frozenset()
    entries = ("user" if entry in ("*", "user:") else str(entry) for entry in events)
    return frozenset(entry for entry in entries if entry.partition(":")[0] == "user")


def is_in_order(table: Mapping[str, Any]) -> bool:
    """Return whether the host's option `once` chooses the member that posts a user event."""
    has_once = typed(table.get("once"), bool) is True
    is_declined = typed(table.get("in_order"), bool) is False
    return has_once and not is_declined and bool(user_filters(table))
