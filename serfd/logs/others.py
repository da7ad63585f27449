"""What Twisted and other libraries log, sent to where serfd's own lines go."""

import logging
import time
from collections.abc import Callable
from functools import cache
from typing import Any

from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent, globalLogBeginner
from zope.interface import implementer

from serfd.limits import LimitedLog

_NO_DESCRIPTORS = ("EMFILE encountered", "Could not accept new connection")
"""Starts of messages that Twisted logs only at INFO, although connections are refused."""

FAILED_COMMAND = "serfd_command"
"""The attribute of a `Failure` that names a plugin's logger and the method that has failed."""

_log = logging.getLogger("serfd.twisted")


class Others(logging.Handler):
    """Passes on warnings and errors of other libraries."""

    def __init__(self, target: logging.Logger) -> None:
        super().__init__(logging.WARNING)
        self._target = target

    def emit(self, record: logging.LogRecord) -> None:
        """Pass the record to the handlers of `target`."""
        self._target.handle(record)


@implementer(ILogObserver)
class TwistedLog:
    """Passes on what Twisted logs: warnings, errors, and failures with their traceback."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        """`seconds` returns the monotonic time."""
        self._seconds = seconds
        self._limited_log = LimitedLog(_log, rate=0.1)

    def __call__(self, event: LogEvent) -> None:
        """Pass on one event."""
        if log_failed_command(event):
            return
        failure = event.get("log_failure")
        level = event.get("log_level", LogLevel.info)
        if failure is None and level < LogLevel.warn:
            if (event.get("log_format") or "").startswith(_NO_DESCRIPTORS):
                self._limited_log(
                    logging.WARNING, "accept", self._seconds(),
                    "Refusing connections: %s", formatEvent(event),
                )  # fmt: skip
            return
        text = formatEvent(event).strip()
        if failure is not None:
            text = text or failure.getErrorMessage()
        number = logging.WARNING if level is LogLevel.warn else logging.ERROR
        details = {} if failure is None else {"details": failure}
        _log.log(number, "%s", text, extra=details)


def log_failed_command(event: LogEvent) -> bool:
    """If an event reports an unhandled failure of a plugin's command, log it and return True."""
    failure: Any = event.get("log_failure")
    if (command := getattr(failure, FAILED_COMMAND, None)) is None:
        return False
    logger, method = command
    logging.getLogger(logger).error(
        "agent.%s() has failed, and nothing has awaited it or handled the error: %s: %s",
        method, failure.type.__name__, failure.getErrorMessage(), extra={"details": failure},
    )  # fmt: skip
    return True


@cache
def route_twisted() -> None:
    """Pass on what Twisted logs from now on; only the first call in a process does anything."""
    # This also ends the buffer that Twisted fills until then.
    globalLogBeginner.beginLoggingTo([TwistedLog(time.monotonic)], redirectStandardIO=False)
