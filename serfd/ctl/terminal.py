"""What serfctl prints only at a terminal, not into a pipe: headings and colours."""

from __future__ import annotations

import os

from serfd.ctl.output import columns, member_rows

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

_HEADINGS = ("NAME", "ADDRESS", "STATUS", "TAGS", "PROTOCOL", "RANGE")
_BOLD, _PLAIN = "\x1b[1m", "\x1b[0m"
_COLOURS = {
    "alive": "\x1b[32m", "leaving": "\x1b[33m", "left": "\x1b[2m", "failed": "\x1b[31m",
    "passing": "\x1b[32m", "warning": "\x1b[33m", "maint": "\x1b[2m", "critical": "\x1b[31m",
}  # fmt: skip


def wants_colour() -> bool:
    """Whether the terminal can show colours and its user wants them (no-color.org)."""
    return not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def members_screen(members: Sequence[Mapping[str, Any]], *, detailed: bool, coloured: bool) -> str:
    """Format as `members_text` or `detailed_text`, below a heading."""
    heading = _HEADINGS[: 6 if detailed else 4]
    return table([heading, *member_rows(members, detailed=detailed)], coloured=coloured)


def table(rows: Sequence[tuple[str, ...]], *, coloured: bool, width: int | None = None) -> str:
    """Format a heading and rows whose third column is a status, in lines of at most `width`."""
    text = "".join([line[:width] + "\n" for line in columns(rows).splitlines()])
    if not coloured:
        return text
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
