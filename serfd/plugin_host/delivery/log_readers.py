"""Tells whether anybody reads a level of the log, for lines too frequent to keep unread."""

import logging

from serfd.system.logs.ring import LogRing


def is_read(logger: logging.Logger, level: int) -> bool:
    """Return whether a record would reach the console, syslog, a monitor or another handler.

    `isEnabledFor` cannot tell, because the daemon's `LogRing` keeps the lines of every level.
    """
    current: logging.Logger | None = logger if logger.isEnabledFor(level) else None
    while current is not None:
        for handler in current.handlers:
            if handler.is_heard(level) if isinstance(handler, LogRing) else handler.level <= level:
                return True
        current = current.parent if current.propagate else None
    return False
