"""The log of the plugins and their host, and the hook failures recorded in it.

The plugin host logs a hook's exception instead of raising it, so `SerfCluster` learns of failures
from the log.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from serfd.base.text import error_text
from serfd.system.logs.formats import details_of

__all__ = ["HookFailed", "PluginLog"]

_HOST_LOGGER = "serfd.hooks"
_PLUGIN_LOGGER = "serfd.plugins"


class HookFailed(AssertionError):
    """A hook raised an exception, which is the cause, or did not finish in time."""


class PluginLog(logging.Handler):
    """Collects what plugins and their host log, and turns the host's errors into HookFailed."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        self._failures: list[HookFailed] = []

    @contextmanager
    def attached(self) -> Iterator[PluginLog]:
        """Receive log records, from DEBUG on, until the block ends."""
        loggers = map(logging.getLogger, (_HOST_LOGGER, _PLUGIN_LOGGER))
        levels = {logger: logger.level for logger in loggers}
        for logger in levels:
            logger.addHandler(self)
            logger.setLevel(logging.DEBUG)
        try:
            yield self
        finally:
            for logger, level in levels.items():
                logger.removeHandler(self)
                logger.setLevel(level)

    def emit(self, record: logging.LogRecord) -> None:
        """Keep the record's message; an error of the plugin host means that a hook has failed."""
        self.lines.append(f"{record.levelname} {record.name}: {record.getMessage()}")
        if details := details_of(record):
            self.lines.append(details)
        if record.levelno >= logging.ERROR and record.name.startswith(_HOST_LOGGER):
            error = record.exc_info[1] if record.exc_info else None
            why = f": {error_text(error)}" if error is not None else ""
            failure = HookFailed(record.getMessage() + why)
            # A line that has the error's text but no traceback carries the error as `cause`.
            failure.__cause__ = record.__dict__.get("cause", error)
            self._failures.append(failure)

    def take_failures(self) -> list[HookFailed]:
        """Return the failures since the last call."""
        failures, self._failures = self._failures, []
        return failures
