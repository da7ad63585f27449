"""Noticing that a file which serfd holds open was deleted or replaced.

Writing to such a file still succeeds, but nobody can ever read it again.
"""

import os
from contextlib import suppress
from pathlib import Path

LOOK_INTERVAL = 10.0
"""Seconds between two looks at a file to which nothing is written."""


def is_gone(path: str, opened: os.stat_result) -> bool:
    """Whether `path` no longer leads to a file that is open, and had this status."""
    try:
        return not os.path.samestat(os.stat(path), opened)
    except FileNotFoundError, NotADirectoryError:
        return True
    except OSError:
        return False  # a new file would fare no better


class DatabaseFiles:
    """The files of an open SQLite database: the main one, and its write-ahead log."""

    def __init__(self, path: Path) -> None:
        """Note which files these are now. Raises OSError."""
        self._opened = {str(path): path.stat()}
        with suppress(FileNotFoundError):
            log = f"{os.path.realpath(path)}-wal"
            self._opened[log] = os.stat(log)

    def is_any_gone(self) -> bool:
        """Whether one of them was deleted or replaced."""
        return any(is_gone(path, opened) for path, opened in self._opened.items())
