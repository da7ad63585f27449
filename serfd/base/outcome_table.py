"""The words and the order in which serfctl and the dashboard show the outcome of an event.

A row is a map with `member`, `plugin`, `state` and `detail`; see docs/spec/outcomes.md.
"""

from __future__ import annotations

from collections import Counter
lazy from collections.abc import Mapping, Sequence

from serfd.base.text import escape_line

type Row = Mapping[str, str]

_SUMMARIES = {
    "succeeded": "Succeeded",
    "failed": "Failed",
    "unhandled": "No handler has reported a success",
    "unfinished": "Not finished",
    "unknown": "No failure, but not every member can tell",
}


def summary_of(result: str, rows: Sequence[Row], is_chosen: bool) -> str:  # noqa: FBT001 - `render` passes no keywords
    """Return a line such as `Failed: 1 failed, 2 handled`."""
    counts = counts_text(Counter(row["state"] for row in rows)) or "no member is chosen any more"
    if is_chosen and result == "unhandled":
        return f"Not every chosen member has a handler: {counts}"
    return f"{_SUMMARIES[result]}: {counts}"


def counts_text(counts: Mapping[str, int]) -> str:
    """Return how many rows have each state, as in `1 failed, 2 handled`."""
    parts = []
    for state, count in sorted(counts.items()):
        parts.append(f"{count} without a handler" if state == "none" else f"{count} {state}")
    return escape_line(", ".join(parts))


def table_rows(rows: Sequence[Row]) -> list[Row]:
    """Return the rows that get a line of their own. Those that need a look are at the end."""
    shown = [row for row in rows if row["state"] != "none"]
    return sorted(shown, key=lambda row: row["state"] not in ("handled", "elsewhere"))


def without_handler(rows: Sequence[Row]) -> list[str]:
    """Return the members that have no handler, which share one line."""
    return [row["member"] for row in rows if row["state"] == "none"]
