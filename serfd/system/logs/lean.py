"""The base class of the handlers `Console` and `LogRing`, which saves a few calls for each line.

That matters when clusters merge, and a node logs thousands of lines at once.
"""

import logging


class LeanHandler(logging.Handler):
    """A handler that does without the calls for filters and locking, unless it has filters."""

    def handle(self, record: logging.LogRecord) -> bool:
        """Emit the record."""
        if self.filters or self.lock is None:
            return bool(super().handle(record))
        with self.lock:
            self.emit(record)
        return True
