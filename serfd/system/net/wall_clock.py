"""`WallClock`: reads the date, and logs it when somebody has set the clock."""

import logging
import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial

STEP_MIN = 2.0
"""Seconds by which the clock must jump to be logged; a leap second is less."""

_log = logging.getLogger("serfd.agent")

seconds_since_boot = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
"""Return monotonic seconds. Unlike `time.monotonic`, this clock also runs during a suspend."""


class WallClock:
    """Detects steps of the date against a monotonic clock. A node has one, to log each once."""

    def __init__(
        self,
        date: Callable[[], float] = time.time,  # noqa: TID251 - a date, not a duration
        elapsed: Callable[[], float] = seconds_since_boot,
    ) -> None:
        """`date` returns the seconds since 1970; nobody can set the clock that `elapsed` reads."""
        self._date = date
        self._elapsed = elapsed
        self._offset = date() - elapsed()

    def read(self) -> float:
        """Return the seconds since 1970."""
        date = self._date()
        if abs(date - self._elapsed() - self._offset) < STEP_MIN:
            return date
        # The process may only have been stopped between the two readings, so read both again.
        date = self._date()
        offset = date - self._elapsed()
        step = offset - self._offset
        self._offset = offset
        if abs(step) >= STEP_MIN:
            _log.warning(
                "The system clock was set %s by %.0f s, to %s",
                "forward" if step > 0 else "back",
                abs(step),
                f"{datetime.fromtimestamp(date, UTC):%FT%TZ}",
            )
        return date
