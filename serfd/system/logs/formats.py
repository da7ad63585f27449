"""What a log record looks like: as a line in Serf's form, or as a JSON object (spec/agent 7)."""

import json
import logging
import time
from collections.abc import Mapping
from functools import cache, lru_cache
from typing import Final

from twisted.python.failure import Failure

from serfd.base.program_output import output_behind
from serfd.base.text import error_message, escape_line, escape_lines
from serfd.config.outside_secrets import without_outside_secrets
from serfd.config.redaction import redacted
from serfd.config.settings import LOG_LEVELS

TRACE: Final = 5
"""Below DEBUG: single packets. `log.log(TRACE, ...)`."""

LEVELS: Final[Mapping[str, int]] = dict(
    zip(
        LOG_LEVELS,
        (TRACE, logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR),
        strict=True,
    )
)
"""Serf's level names, from the least to the most important, and logging's numbers."""


def level_number(name: str) -> int:
    """Return the number of one of `LEVELS`, in upper or lower case, or raise ValueError."""
    number = LEVELS.get(name.upper())
    if number is None:
        raise ValueError(f"log level {name!r} is unknown, expected one of {', '.join(LEVELS)}")
    return number


LINE_SIZE_MAX: Final = 8000
"""Bytes of a line; longer lines are cut. In JSON: characters of the message."""
_SURELY_SHORT: Final = LINE_SIZE_MAX // 4
"""Characters that are never cut, because a character has at most four bytes."""

DETAILS_SIZE_MAX: Final = 16384
"""Characters of a traceback or of other details; longer ones lose their middle."""

STAMP_SIZE: Final = len("YYYY/MM/DD HH:MM:SS ")
"""Characters of the time at the start of a line."""

_ERRORS: Final = (BaseException, Failure)

logging.addLevelName(TRACE, "TRACE")


def line_of(record: logging.LogRecord) -> str:
    """Format a record as `2026/11/23 03:21:39 [INFO] agent: text`, in local time.

    The line is made once for each record, and the record keeps it. Whatever names are in the text,
    it stays one line of limited size. A traceback follows on indented lines, and so do details:
    `log.error("...", extra={"details": details})`, with a string or a Failure.
    """
    line: str | None = record.__dict__.get("serfd_line")
    if line is None:
        text = f"{record.name.removeprefix('serfd.')}: {message_of(record)}"
        if len(text) > _SURELY_SHORT or not text.isprintable():
            text = _cut(escape_line(text[:LINE_SIZE_MAX]), text)
        line = f"{_stamp(int(record.created))} [{level_name(record.levelno)}] {text}"
        has_details = record.exc_info or "details" in record.__dict__ or "cause" in record.__dict__
        details = details_of(record) if has_details else ""
        if details:
            indented = f"\n{escape_lines(details)}".replace("\n", "\n    ")
            line += _without_middle(indented)
        record.__dict__["serfd_line"] = line
    return line


def json_of(record: logging.LogRecord) -> str:
    """`{"time": "2026-11-23T03:21:39.123456Z", "level": "INFO", "component": …, "message": …}`.

    A traceback or details follow as `traceback`. The time is UTC; everything is ASCII.
    """
    second, fraction = divmod(round(record.created * 1e6), 1_000_000)
    fields = {
        "time": f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(second))}.{fraction:06d}Z",
        "level": level_name(record.levelno),
        "component": record.name.removeprefix("serfd."),
        "message": _utf8(message_of(record)[:LINE_SIZE_MAX]),
    }
    if details := details_of(record):
        fields["traceback"] = _utf8(details)
    return json.dumps(fields)


def details_of(record: logging.LogRecord) -> str:
    """Return the lines below a record's text: its traceback, or the details it was logged with.

    If it names an error as its `details` or `cause`, the output of a failed program follows.
    """
    if record.exc_info:
        try:
            text = logging.Formatter().formatException(record.exc_info)
        except Exception:  # noqa: BLE001 - Python's hints trust the attributes of a plugin's error
            text = error_message(record.exc_info[1])
    else:
        details = record.__dict__.get("details", "")
        text = details.getTraceback() if isinstance(details, Failure) else error_message(details)
        output = _output_behind(details or record.__dict__.get("cause"))
        if output not in text:
            text = f"{text}\n{output}".lstrip("\n")
    return _without_middle(redacted(text).rstrip("\n"))


@cache
def level_name(number: int) -> str:
    """Return the name of the highest of Serf's levels that is not above `number`."""
    names = [name for name, least in LEVELS.items() if number >= least]
    return names[-1] if names else LOG_LEVELS[0]


@lru_cache(maxsize=1)
def _stamp(second: int) -> str:
    return time.strftime("%Y/%m/%d %H:%M:%S", time.localtime(second))


def message_of(record: logging.LogRecord) -> str:
    """Return a record's text, without secrets if it may quote an exception."""
    try:
        text = record.getMessage()
    except TypeError, ValueError, KeyError, IndexError:
        # A wrong format is a bug in serfd or a plugin, but logging must never interrupt the caller.
        text = f"{record.msg!r} does not fit its arguments {record.args!r}"
    is_serfds = record.name.partition(".")[0] == "serfd"
    if record.name.startswith("serfd.plugins") or not is_serfds:  # a plugin, or its library
        text = without_outside_secrets(text)
    for value in (record.msg, *(record.args or ())):
        if isinstance(value, _ERRORS):
            return redacted(text)
    return redacted(text) if record.exc_info or "details" in record.__dict__ else text


def _output_behind(logged: object) -> str:
    error = logged.value if isinstance(logged, Failure) else logged
    output = output_behind(error) if isinstance(error, BaseException) else None
    return "" if output is None else str(output)


def _cut(escaped: str, text: str) -> str:
    """Return `escaped`, the start of `text` with escapes, cut to at most LINE_SIZE_MAX bytes."""
    data = escaped.encode()
    if len(data) <= LINE_SIZE_MAX and len(text) <= LINE_SIZE_MAX:
        return escaped
    note = f"... (cut, {len(text)} characters in all)"
    # The 10 bytes leave room for the level, such as `[DEBUG] `.
    return data[: LINE_SIZE_MAX - STAMP_SIZE - 10 - len(note)].decode(errors="ignore") + note


def _without_middle(text: str) -> str:
    excess = len(text) - DETAILS_SIZE_MAX
    if excess <= 0:
        return text
    half = DETAILS_SIZE_MAX // 2
    return f"{text[:half]}\n    ... ({excess} characters omitted)\n    {text[-half:]}"


def _utf8(text: str) -> str:
    # Names from the network may hold bytes that are not UTF-8, which JSON readers refuse.
    return text if text.isascii() else text.encode("utf-8", "backslashreplace").decode()
