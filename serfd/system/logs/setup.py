"""Sends the log to the console, to syslog, and to the ring that RPC monitors read."""

import logging
from functools import cache
from typing import Final, TextIO

from serfd.system.logs.console import Console
from serfd.system.logs.formats import TRACE, level_number
from serfd.system.logs.others import Others, route_twisted
from serfd.system.logs.ring import LogRing
from serfd.system.logs.syslog import Syslog
from serfd.system.logs.uncaught import log_uncaught_with

_ROOT: Final = logging.getLogger("serfd")
_FIELD_SWITCHES: Final = {
    name: getattr(logging, name)
    for name in ("logThreads", "logProcesses", "logMultiprocessing", "_srcfile")
}
"""The variables that make `logging` collect optional fields, with their original values."""


def set_up(
    level: str,
    stream: TextIO,
    *,
    as_json: bool = False,
    syslog: Syslog | None = None,
    held: bool = False,
) -> LogRing:
    """Send all logs to `stream` and `syslog`, from `level` upwards, and to the returned ring.

    All logs: serfd's own, Twisted's, and the warnings and errors of other libraries. With
    `as_json`, the stream receives JSON objects; with `held`, it receives nothing until `show_held`.
    The ring receives every level, as Serf's monitor does; without the optional fields, a line that
    only the ring receives costs 4 µs.

    Raises ValueError if there is no such level.
    """
    console = Console(stream, as_json=as_json, held=held)
    ring = LogRing()
    send_to([console, ring] if syslog is None else [console, ring, syslog])
    set_level(level)
    return ring


def send_to(handlers: list[logging.Handler]) -> None:
    """Send all logs to these handlers."""
    _ROOT.handlers[:] = handlers
    _ROOT.setLevel(TRACE)
    _ROOT.propagate = False
    others = logging.getLogger()
    others.handlers[:] = [
        *(handler for handler in others.handlers if not isinstance(handler, Others)),
        Others(_ROOT),
    ]
    _skip_unused_fields()
    route_twisted()
    log_uncaught_with(_ROOT.getChild("plugins"))


def writes_log() -> bool:
    """Return whether `send_to` has taken over this process's logging."""
    return any(isinstance(handler, Others) for handler in logging.root.handlers)


# This runs only once. A worker that a plugin forks sets up its log again, and must not undo
# `collect_all_fields`.
@cache
def _skip_unused_fields() -> None:
    """Stop collecting fields that serfd's formats do not use (Logging HOWTO, "Optimization")."""
    vars(logging).update(dict.fromkeys(_FIELD_SWITCHES))


def collect_all_fields() -> None:
    """Give records their caller, thread and process again, for the handlers of plugins."""
    vars(logging).update(_FIELD_SWITCHES)


def set_level(level: str) -> None:
    """Change the level of console and syslog. Raises ValueError if there is no such level.

    `level`: one of `LEVELS`, in upper or lower case.
    """
    number = level_number(level)
    for handler in _ROOT.handlers:
        if isinstance(handler, (Console, Syslog)):
            handler.setLevel(number)


def show_held() -> None:
    """Make the console write the lines that were held, and hold no more."""
    for handler in _ROOT.handlers:
        if isinstance(handler, Console):
            handler.show_held()
