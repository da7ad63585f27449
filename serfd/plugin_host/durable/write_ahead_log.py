"""`WriteAheadLog`: syncs SQLite's log beside SQLite. Every method waits for the disk.

A committed change survives a power cut once the log is synced. After a failed sync, Linux keeps the
unwritten pages in its cache but takes them for clean. Later syncs then succeed and leave a hole on
the disk, at which SQLite stops reading. So the log must be written again before the next sync.
"""

import os
from contextlib import suppress
from pathlib import Path
from threading import RLock

_PIECE_SIZE = 1 << 20
"""Bytes of the log that `rewrite` holds in memory at a time."""


class WriteAheadLog:
    """Syncs SQLite's log, and repairs it after a failed sync.

    Any thread may use it. `sync` and `rewrite` do nothing while it is closed.
    """

    def __init__(self, database: Path) -> None:
        """Open nothing yet."""
        self.path = f"{os.path.realpath(database)}-wal"
        self.lock = RLock()
        """Held by the thread that changes the log, also through SQLite."""
        self._fd: int | None = None

    def open(self) -> None:
        """Open the log of a database that SQLite has just opened. Raises OSError.

        The descriptor is kept, because a new one would not report a failure that SQLite has seen.
        SQLite ignores such a failure if it happens in an automatic checkpoint.
        """
        with self.lock, suppress(FileNotFoundError):
            self._fd = os.open(self.path, os.O_RDWR)
        with suppress(OSError):  # opening a mailbox must not need room on the disk
            self.rewrite()  # an earlier process may have ended after a failed sync
            try:
                self.sync()  # or have been killed before it could sync its last changes
            except OSError:
                self.rewrite()  # the next sync then covers the hole, or reports the failure

    def sync(self) -> None:
        """Sync the log, without holding up those who change it meanwhile. Raises OSError."""
        with self.lock:
            if self._fd is None:
                return
            duplicate = os.dup(self._fd)
        try:
            os.fsync(duplicate)
        finally:
            os.close(duplicate)

    def rewrite(self) -> None:
        """Write the log over itself, so that the next sync covers all of it. Raises OSError."""
        with self.lock:
            if self._fd is None:
                return
            offset = 0
            while piece := os.pread(self._fd, _PIECE_SIZE, offset):
                offset += os.pwrite(self._fd, piece, offset)

    def close(self) -> None:
        """Close the log. That ends the process's POSIX locks on it, but SQLite holds none."""
        with self.lock:
            if self._fd is not None:
                with suppress(OSError):  # the descriptor is released even then
                    os.close(self._fd)
            self._fd = None
