"""`HistoryFile`: the entries of `serfctl history` in SQLite.

Its methods block, and run in one thread at a time.
"""

import logging
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from msgspec.structs import astuple

from serfd.base.problems import HistoryEntry
from serfd.system.storage.open_files import DatabaseFiles

VERSION = 1
ROWS_MAX = 100_000
"""The most entries in the file; beyond that, the oldest are deleted."""

_SET_UP = f"""
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA cache_size = -64;
CREATE TABLE IF NOT EXISTS history (
    id INTEGER PRIMARY KEY, time REAL NOT NULL, kind TEXT NOT NULL, member TEXT NOT NULL,
    text TEXT NOT NULL
);
PRAGMA user_version = {VERSION};
"""

_log = logging.getLogger("serfd.agent")


class HistoryFile:
    """The database, which is opened at its first use, and again after an error or a deletion.

    A damaged file is renamed to `*.unreadable`.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._database: sqlite3.Connection | None = None
        self._files: DatabaseFiles

    def append(self, entries: Sequence[HistoryEntry]) -> None:
        """Add all entries or none, and delete the oldest past the limit. Raises OSError."""
        with self._opened() as database, database:
            rows = map(astuple, entries)
            database.executemany(  # It names the columns, since a later release may add some.
                "INSERT INTO history (time, kind, member, text) VALUES (?, ?, ?, ?)", rows
            )
            database.execute(
                "DELETE FROM history WHERE id <= (SELECT max(id) FROM history) - ?", (ROWS_MAX,)
            )

    def is_gone(self) -> bool:
        """Whether the open file was deleted or replaced; its next use opens it again."""
        return self._database is not None and self._files.is_any_gone()

    def read(self, member: str, since: float, limit: int) -> list[HistoryEntry]:
        """Return the latest entries, oldest first; `member` "" means all. Raises OSError."""
        with self._opened() as database:
            rows = database.execute(
                "SELECT time, kind, member, text FROM history"
                " WHERE time >= ? AND ? IN ('', member) ORDER BY id DESC LIMIT ?",
                (since, member, limit),
            )
            return [HistoryEntry(*row) for row in rows][::-1]

    def close(self) -> None:
        """Close the file, if it is open."""
        if self._database is not None:
            self._database.close()
            self._database = None

    @contextmanager
    def _opened(self) -> Iterator[sqlite3.Connection]:
        try:
            if self._database is not None and self.is_gone():
                _log.warning("%s was deleted or replaced: opening it again", self._path)
                # Empty the write-ahead log: it belongs to the old file, which may have been moved.
                with suppress(sqlite3.Error):
                    self._database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                self.close()
            yield self._database or self._open()
        except (OSError, sqlite3.Error) as error:
            self.close()
            name = getattr(error, "sqlite_errorname", "")
            if name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                aside = self._path.replace(self._path.with_suffix(".unreadable"))
                _log.error("%s is damaged, keeping it as %s", self._path, aside.name)
            why = getattr(error, "strerror", None) or error
            raise OSError(f"cannot keep the history in {self._path}: {why}") from None

    def _open(self) -> sqlite3.Connection:
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._path.touch(mode=0o600)
        self._database = database = sqlite3.connect(self._path, timeout=1, check_same_thread=False)
        (version,) = database.execute("PRAGMA user_version").fetchone()
        if version > VERSION:
            raise OSError(f"its version is {version}, expected {VERSION}")
        database.executescript(_SET_UP)
        self._files = DatabaseFiles(self._path)
        return database
