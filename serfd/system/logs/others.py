"""What Twisted and other libraries log, sent to where serfd's own lines go."""

import logging
import time
from collections.abc import Callable
from functools import cache

from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent, globalLogBeginner
from zope.interface import implementer

from serfd.base.limits import LimitedLog

_NO_DESCRIPTORS = ("EMFILE encountered", "Could not accept new connection")
"""Starts of messages that Twisted logs only at INFO, although connections are refused."""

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
        failure = event.get("log_failure")
        level = event.get("log_level", LogLevel.info)
        if failure is None and level < LogLevel.warn:
            if (event.get("log_format") or "").startswith(_NO_DESCRIPTORS):
                self._limited_log(
                    logging.WARNING,
                    "accept",
                    self._seconds(),
                    "Refusing connections: %s",
                    formatEvent(event),
                )
            return
        text = formatEvent(event).strip()
        if failure is not None:
            text = text or failure.getErrorMessage()
        number = logging.WARNING if level is LogLevel.warn else logging.ERROR
        details = {} if failure is None else {"details": failure}
        _log.log(number, "%s", text, extra=details)


@cache
def route_twisted() -> None:
    """Pass on what Twisted logs from now on; only the first call in a process does anything."""
    # This also ends the buffer that Twisted fills until then.
    globalLogBeginner.beginLoggingTo([TwistedLog(time.monotonic)], redirectStandardIO=False)
