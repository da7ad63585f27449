"""`LogRing`: keeps the last lines of the log for monitors."""

import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import get_ident
from typing import Final

from serfd.system.logs.formats import line_of
from serfd.system.logs.lean import LeanHandler

LINES_KEPT: Final = 512
"""Lines that a new monitor receives from before it started."""

Listener = Callable[[str], None]


class LogRing(LeanHandler):
    """Keeps the last 512 lines of every level, and passes each new line to the listeners."""

    def __init__(self) -> None:
        super().__init__()
        self._lines: deque[tuple[int, str]] = deque(maxlen=LINES_KEPT)
        self._listeners: dict[object, tuple[int, Listener]] = {}
        self._unheard: set[int] = set()
        """The threads whose new lines are passed to no listener."""

    @contextmanager
    def unheard(self) -> Iterator[None]:
        """Keep the lines that this thread logs in the block, but pass them to no listener."""
        thread = get_ident()
        self._unheard.add(thread)
        try:
            yield
        finally:
            self._unheard.discard(thread)

    def attach(self, level: int, listener: Listener) -> Callable[[], None]:
        """Pass the kept lines to `listener`, oldest first, then each new one, from `level` upwards.

        Returns a function that detaches the listener. The listener is called in the thread that
        logs. Lines that a listener itself causes are kept, but passed to no listener: a monitor
        that reads about its own work would never end.
        """
        key = object()
        self.acquire()  # so that no line of another thread comes between the old and the new ones
        try:
            for number, line in tuple(self._lines):
                if number >= level:
                    listener(line)
            self._listeners[key] = (level, listener)
        finally:
            self.release()
        return lambda: self._detach(key)

    def is_heard(self, level: int) -> bool:
        """Return whether a listener gets the lines of this level."""
        listeners = self._listeners
        return bool(listeners) and any(least <= level for least, _ in tuple(listeners.values()))

    def emit(self, record: logging.LogRecord) -> None:
        """Keep the record's line and notify the listeners."""
        number = record.levelno
        line = line_of(record)
        self._lines.append((number, line))
        if not self._listeners or get_ident() in self._unheard:
            return
        with self.unheard():
            for level, listener in tuple(self._listeners.values()):
                if number >= level:
                    listener(line)

    def _detach(self, key: object) -> None:
        self._listeners.pop(key, None)
