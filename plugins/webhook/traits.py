"""Tells the host how this plugin works. The host runs this file apart from the others."""

from collections.abc import Mapping
from typing import Any

from serfd.hooks._bundled import Traits, typed

_ADVICE = "Retrying a user event needs once = true in [plugins.{}], without in_order = false"


def traits_of(table: Mapping[str, Any]) -> Traits:
    """Return the traits for a table that is not checked yet."""
    posted = _user_filters(table)
    has_once = typed(table.get("once"), bool) is True
    is_in_order = typed(table.get("in_order"), bool) is not False
    return Traits(
        has_handlers=True,
        posted=posted,
        has_own_once=has_once,
        needs_once=has_once and is_in_order and bool(posted),
        retry_advice=_ADVICE,
    )


def _user_filters(table: Mapping[str, Any]) -> frozenset[str]:
    """Return the entries of `events` that select user events: `user` for all, or `user:NAME`."""
    events = typed(table.get("events", []), tuple[str, ...])
    if not isinstance(events, list | tuple):
        return frozenset()
    entries = ("user" if entry in ("*", "user:") else str(entry) for entry in events)
    return frozenset(entry for entry in entries if entry.partition(":")[0] == "user")
