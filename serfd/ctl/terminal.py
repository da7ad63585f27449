"""What serfctl prints only at a terminal, not into a pipe: headings, health and colours."""

from __future__ import annotations

import os
lazy from collections.abc import Mapping, Sequence
lazy from typing import Any

from serfd.base.text import escape_line
from serfd.ctl.output import aligned, member_name, member_rows
from serfd.ctl.service_output import unwell_instances

_HEADINGS = ("NAME", "ADDRESS", "STATUS", "TAGS", "PROTOCOL", "RANGE")
_SERVICES_TAG = "svc~"
_RESERVED_TAGS = (_SERVICES_TAG, "deploy~")
"""How the tags begin that serfd sets for its own use."""
_BOLD = "\x1b[1m"
_PLAIN = "\x1b[0m"
_COLOURS = {
    "alive": "\x1b[32m", "leaving": "\x1b[33m", "left": "\x1b[2m", "failed": "\x1b[31m",
    "passing": "\x1b[32m", "warning": "\x1b[33m", "maint": "\x1b[2m", "critical": "\x1b[31m",
}  # fmt: skip


def wants_colour() -> bool:
    """Whether the terminal can show colours and its user wants them (no-color.org)."""
    return not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def has_services(members: Sequence[Mapping[str, Any]]) -> bool:
    """Whether any member announces services, whose health the agent must be asked for."""
    return any(_SERVICES_TAG in (member.get("Tags") or {}) for member in members)


def with_health(
    members: Sequence[Mapping[str, Any]], instances: Sequence[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """Return the members with the health of their worst instance instead of reserved tags."""
    worst = unwell_instances(instances)
    found = []
    for member in members:
        tags = member.get("Tags") or {}
        shown = {key: value for key, value in tags.items() if not key.startswith(_RESERVED_TAGS)}
        # All instances of a failed member are critical, which says nothing new.
        health = worst.get(member_name(member), "") if member["Status"] == "alive" else ""
        found.append({**member, "Tags": shown, "WorstInstance": health})
    return found


def health_of(member: Mapping[str, Any]) -> str:
    """Return a member's health or, if that is worse, its worst instance's: `web:critical`."""
    own: str = (member.get("Tags") or {}).get("health", "")
    worst: str = member.get("WorstInstance", "")
    if own in ("", "passing") or (own == "warning" and worst.endswith((":critical", ":maint"))):
        return worst or own
    return own


def members_screen(
    members: Sequence[Mapping[str, Any]],
    instances: Sequence[Mapping[str, Any]] = (),
    *,
    detailed: bool,
    coloured: bool,
) -> str:
    """Format as `members_text` or `detailed_text`, below a heading.

    If any member has a health, a column shows it. Only `detailed` shows the reserved tags.
    """
    listed = sorted(with_health(members, instances), key=member_name)
    rows = [
        _HEADINGS[: 6 if detailed else 4],
        *member_rows(members if detailed else listed, detailed=detailed),
    ]
    offering = {instance["Node"] for instance in instances}

    def shown_health(member: Mapping[str, Any]) -> str:
        if member["Status"] != "alive":  # its tags tell how it was, not how it is
            return ""
        return health_of(member) or ("passing" if member_name(member) in offering else "")

    healths = [escape_line(shown_health(member)) for member in listed]
    if any(healths):
        column = ["HEALTH", *(health or "-" for health in healths)]
        rows = [(*row[:3], cell, *row[3:]) for row, cell in zip(rows, column, strict=True)]
    return table(rows, coloured=coloured)


def table(rows: Sequence[tuple[str, ...]], *, coloured: bool, width: int | None = None) -> str:
    """Format a heading and rows whose third column is a status, in lines of at most `width`."""
    text = "".join([line[:width] + "\n" for line in aligned(rows).splitlines()])
    if not coloured:
        return text
    # The status begins after the first two columns, each followed by two spaces.
    start = sum(max(len(row[column]) for row in rows) + 2 for column in (0, 1))
    heading, *lines = text.splitlines()
    shown = [f"{_BOLD}{heading}{_PLAIN}"]
    for line, row in zip(lines, rows[1:], strict=True):
        status = row[2]
        colour = _COLOURS.get(status, "")
        end = start + len(status)
        shown.append(
            f"{line[:start]}{colour}{line[start:end]}{_PLAIN if colour else ''}{line[end:]}"
        )
    return "\n".join(shown) + "\n"
