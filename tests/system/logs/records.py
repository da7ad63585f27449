"""Log records, and the lines that a ring has kept."""

import logging
from typing import Any

from serfd.system.logs.ring import LogRing

TIME_SIZE = len("2026/11/23 03:21:39 ")


def record(
    text: str,
    *args: object,
    level: int = logging.INFO,
    name: str = "serfd.agent",
    created: float | None = None,
    exc_info: Any = None,
) -> logging.LogRecord:
    made = logging.LogRecord(name, level, "", 0, text, args, exc_info)
    if created is not None:
        made.created = created
    return made


def with_details(text: str, details: str) -> logging.LogRecord:
    """A record with further lines."""
    made = record(text)
    made.details = details
    return made


def without_time(line: str) -> str:
    return line[TIME_SIZE:]


def kept(ring: LogRing, level: int = 0) -> list[str]:
    """The lines that a new listener receives, without the time."""
    lines: list[str] = []
    ring.attach(level, lines.append)()
    return list(map(without_time, lines))
