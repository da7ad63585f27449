"""Tells whether anybody reads a level of the log, for lines too frequent to keep unread."""

import logging

from serfd.logs.ring import LogRing


def is_read(logger: logging.Logger, level: int) -> bool:
    """Return whether a record would reach the console, syslog, a monitor or another handler.

    `isEnabledFor` cannot tell, because the daemon's `LogRing` keeps the lines of every level.
    """
    each: logging.Logger | None = logger if logger.isEnabledFor(level) else None
    while each is not None:
        for handler in each.handlers:
            if handler.is_heard(level) if isinstance(handler, LogRing) else handler.level <= level:
                return True
        each = each.parent if each.propagate else None
    return False
