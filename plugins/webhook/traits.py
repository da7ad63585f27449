"""Tells the host how this plugin works. The host runs this file apart from the others."""

from collections.abc import Iterable, Mapping
from typing import Any

from serfd.hooks._bundled import Terms, Traits, typed


def traits_of(table: Mapping[str, Any]) -> Traits:
    """Return the traits for a table that is not checked yet."""
    written = typed(table.get("events", []), tuple[str, ...])
    events = list(map(str, written)) if isinstance(written, list | tuple) else []
    has_once = typed(table.get("once"), bool) is True
    wants_order = typed(table.get("in_order"), bool) is not False
    is_in_order = has_once and wants_order and any(map(is_for_user, events))
    terms = terms_for(events, table.get("format"), has_once=has_once, is_in_order=is_in_order)
    return Traits(has_handlers=True, needs_once=is_in_order, terms=terms)


def terms_for(
    events: Iterable[str], post_format: object, *, has_once: bool, is_in_order: bool
) -> Terms:
    """Return the terms for the settings `events` and `format`."""
    return Terms(
        takes_rows=True,
        filters=frozenset(events),
        shares_events=has_once,
        # Alerts are stored and repeated instead, and an old change would raise a false one.
        stores_changes=post_format != "alertmanager",
        # The plugin's own `once` posts all events in the order of their arrival.
        lets_changes_pass=is_in_order or not has_once,
    )


def is_for_user(item: str) -> bool:
    """Whether an entry of the setting `events` selects user events."""
    return item == "*" or item.partition(":")[0] == "user"
