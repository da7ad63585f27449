"""`SqliteJournal`: keeps a durable plugin's mailbox in a file.

Each change is committed before anything that follows from it happens. In SQLite's write-ahead log a
commit is one write of some hundred bytes, and a committed change survives any end of the
process. Only a power failure can lose the last moments: preventing that would mean waiting for the
disk at each change, some milliseconds in which the node answers no packets.

The table `letters` has the events. Their members' services are in a table of their own, because
0.3.0 must be able to open the file after a rollback, and refuses another version, column or field.
"""

import errno
import logging
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgpack
import msgspec
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from serfd.agent.mailbox import Changes, Journal, Lost, Pending
from serfd.errors import ConfigError, UnavailableError
from serfd.events import Member, MemberEvent, MemberEventKind, Service, Status, UserEvent
from serfd.problems import ProblemSlot, unwritable
from serfd.storage.open_files import LOOK_INTERVAL, DatabaseFiles

FILE = "mailbox.sqlite"
"""In the plugin's `state_dir`."""
RETRY = 10.0
"""Seconds until a write that failed is tried again."""
_VERSION = 1
_SERVICES_VERSION = 1
"""The first field of each row in the table `services`."""
_ADD_SERVICES = (
    "CREATE TABLE IF NOT EXISTS services (key INTEGER PRIMARY KEY, body BLOB NOT NULL)",
    # Triggers also run under 0.3.0, so an event that it stores never gets another one's services.
    "CREATE TRIGGER IF NOT EXISTS letter_stored AFTER INSERT ON letters "
    "BEGIN DELETE FROM services WHERE key = NEW.key; END",
    "CREATE TRIGGER IF NOT EXISTS letter_removed AFTER DELETE ON letters "
    "BEGIN DELETE FROM services WHERE key = OLD.key; END",
)
"""Run when services are first stored: opening a file must not need room on the disk."""
_UNREADABLE = (ValueError, TypeError, KeyError, msgpack.UnpackException, msgspec.ValidationError)

_Statement = tuple[str, tuple[object, ...]]

log = logging.getLogger("serfd.hooks.journal")


class SqliteJournal(Journal):
    """A row for each pending event.

    While the disk is full, changes are kept in memory and tried again later. A file that is deleted
    is written again.
    """

    def __init__(self, path: Path, clock: IReactorTime) -> None:
        """Open or create the file; a corrupt file is renamed and replaced.

        `clock` schedules retries. Raises ConfigError if the file cannot be used, and
        UnavailableError if it is locked; a full or faulty disk is only logged.
        """
        self._path = path
        self._clock = clock
        self._database: sqlite3.Connection | None = None
        self._rows: set[int] = set()
        """The keys of events that have a row."""
        self._offset = 0
        """Added to a new key to get its row, because rows that could not be loaded come before."""
        self._last_loaded = 0
        self._last_row = 0
        """The highest key in the file when it was opened."""
        self._behind: dict[int, Pending | None] = {}
        """By key, the events still to be written; None for those still to be removed."""
        self._next_try: IDelayedCall | None = None
        self._files: DatabaseFiles
        self._rescued: sqlite3.Connection | None = None
        """The content of a file that was deleted, in memory, until it is written again."""
        self._next_look: IDelayedCall | None = None
        self.problem = ProblemSlot()
        try:
            self._database = self._open()
        except (OSError, sqlite3.Error) as error:
            if not _is_disk_fault(error):
                kind = ConfigError if isinstance(error, OSError) else UnavailableError
                raise kind(f"the durable mailbox {path} cannot be opened: {error}") from None
            self._failed(error)

    def load(self) -> Mapping[int, Pending]:
        """Return the events that waited. Those that cannot be read are logged and stay."""
        pending: dict[int, Pending] = {}
        if self._database is None:
            return pending
        try:
            rows = self._database.execute("SELECT key, body FROM letters ORDER BY key").fetchall()
            services = _services_in(self._database)
        except sqlite3.Error as error:
            # When it is opened again, new events are put behind those that are in it.
            self._database.close()
            self._database = None
            self._failed(error)
            return pending
        for key, body in rows:
            try:
                pending[key] = decode(body)
            except _UNREADABLE as error:
                log.error("%s: row %d cannot be read, and is kept: %r", self._path, key, error)
        for key in services.keys() & pending.keys():
            try:
                pending[key] = _with_services(pending[key], services[key])
            except _UNREADABLE as error:
                log.error("%s: the services of row %d cannot be read: %r", self._path, key, error)
        self._rows = set(pending)
        self._last_loaded = max(pending, default=0)
        self._offset = self._last_row - self._last_loaded
        self._look_later()
        return pending

    def change(self, changes: Changes) -> None:
        """Write these changes in one transaction; while that is impossible, keep them in memory."""
        for key, pending in changes.items():
            if pending is None and key not in self._rows:
                self._behind.pop(key, None)
            else:
                self._behind[key] = pending
        if self._next_try is not None:
            return
        try:
            if self._database and not self._rescued and self._files.is_any_gone():
                self._rescue(self._database)
            if not self._behind and self._rescued is None:
                return
            self._catch_up()
        except (OSError, sqlite3.Error, ConfigError) as error:
            self._failed(error)
            return
        self._behind.clear()
        self._look_later()
        if self.problem.current:
            self.problem.set(None)
            log.info("%s: can be written again, waiting events are on disk", self._path)

    def close(self) -> None:
        """Try a last time to write what is not written yet, and close the file."""
        self._try_again()
        self._cancel_retry()
        if self._next_look is not None and self._next_look.active():
            self._next_look.cancel()
        self.problem.set(None)
        for database in filter(None, (self._database, self._rescued)):
            database.close()
        self._database = self._rescued = None

    def _look_later(self) -> None:
        """While events wait, notice a deleted file even if nothing changes."""

        def look() -> None:
            self._next_look = None
            self.change({})
            self._look_later()

        if self._rows and self._next_look is None:
            self._next_look = self._clock.callLater(LOOK_INTERVAL, look)

    def _rescue(self, database: sqlite3.Connection) -> None:
        """Copy a file that is gone to memory, and close it. Raises sqlite3.Error."""
        log.warning("%s was deleted or replaced: writing it again", self._path)
        database.backup(rescued := sqlite3.connect(":memory:"))
        # Empty the write-ahead log, which would otherwise be applied to the next file.
        with suppress(sqlite3.Error):
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        database.close()
        self._database, self._rescued = None, rescued

    def _restore(self, rescued: sqlite3.Connection) -> None:
        """Write the rescued content to the file. Raises OSError, sqlite3.Error, ConfigError."""
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._database = self._database or self._open()
        rescued.backup(self._database)
        rescued.close()
        self._rescued = None

    def _try_again(self) -> None:
        self._cancel_retry()
        self.change({})

    def _cancel_retry(self) -> None:
        if self._next_try is not None and self._next_try.active():
            self._next_try.cancel()
        self._next_try = None

    def _open(self) -> sqlite3.Connection:
        """Open or create the file. Raises OSError, sqlite3.Error, ConfigError."""
        self._path.touch(mode=0o600)
        try:
            return self._connect()
        except sqlite3.OperationalError:
            raise
        except sqlite3.DatabaseError as error:
            aside = self._path.with_suffix(".broken")
            log.error("%s is corrupt (%s), renaming it to %s", self._path, error, aside.name)
            self._path.replace(aside)
            self._path.touch(mode=0o600)
            return self._connect()

    def _connect(self) -> sqlite3.Connection:
        # Only the reactor's thread uses the file. The lock keeps a second daemon away from it.
        database = sqlite3.connect(self._path, isolation_level=None, timeout=0.0)
        try:
            database.execute("PRAGMA locking_mode = EXCLUSIVE")
            database.execute("PRAGMA journal_mode = WAL")
            database.execute("PRAGMA synchronous = NORMAL")
            (version,) = database.execute("PRAGMA user_version").fetchone()
            if version not in (0, _VERSION):
                raise ConfigError(f"{self._path} has version {version}, expected {_VERSION}")
            # On a full disk an existing file can still be read, as long as nothing is written.
            if version != _VERSION:
                database.execute(
                    "CREATE TABLE IF NOT EXISTS letters "
                    "(key INTEGER PRIMARY KEY, body BLOB NOT NULL)"
                )
                database.execute(f"PRAGMA user_version = {_VERSION}")
            # A damaged page would otherwise make every later change fail.
            (fault,) = database.execute("PRAGMA quick_check(1)").fetchone()
            if fault != "ok":
                raise sqlite3.DatabaseError(fault)
            (last,) = database.execute("SELECT max(key) FROM letters").fetchone()
            self._last_row = last or 0
            self._files = DatabaseFiles(self._path)
        except BaseException:
            database.close()
            raise
        return database

    def _catch_up(self) -> None:
        """Write all that is still to be written. Raises OSError, sqlite3.Error, ConfigError."""
        if self._rescued is not None:
            self._restore(self._rescued)
        if self._database is None:
            self._database = self._open()
            self._offset = self._last_row
        statements: list[_Statement] = []
        for key, pending in self._behind.items():
            statements += _statements(
                key if key <= self._last_loaded else key + self._offset, pending
            )
        if len(statements) > 1:
            statements = [("BEGIN", ()), *statements, ("COMMIT", ())]
        try:
            for statement, values in statements:
                self._database.execute(statement, values)
        except sqlite3.Error:
            if self._database.in_transaction:
                self._database.rollback()
            raise
        for key, pending in self._behind.items():
            if pending is None:
                self._rows.discard(key)
            else:
                self._rows.add(key)

    def _failed(self, error: Exception) -> None:
        self._next_try = self._clock.callLater(RETRY, self._try_again)
        if not self.problem.current:
            self.problem.set(unwritable(f"cannot write {self._path}: {error}"))
            log.error(
                "%s: cannot be written, keeping waiting events in memory; next try in %g s: %s",
                self._path, RETRY, error,
            )  # fmt: skip


def _is_disk_fault(error: OSError | sqlite3.Error) -> bool:
    """Whether the disk is full or faulty, so that the configuration is not to blame."""
    if isinstance(error, OSError):
        return error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EIO)
    return getattr(error, "sqlite_errorname", "").startswith(("SQLITE_FULL", "SQLITE_IOERR"))


def _statements(row: int, pending: Pending | None) -> list[_Statement]:
    """Return the statements that store an event in a row, or with None remove the row."""
    if pending is None:
        return [("DELETE FROM letters WHERE key = ?", (row,))]
    letter = "INSERT OR REPLACE INTO letters VALUES (?, ?)", (row, encode(pending))
    members = (*pending.members, *pending.before) if isinstance(pending, MemberEvent) else ()
    if not any(member.services for member in members):
        return [letter]
    services = msgspec.to_builtins([member.services for member in members], enc_hook=dict)
    body = msgpack.packb([_SERVICES_VERSION, services], unicode_errors="surrogateescape")
    return [
        *((statement, ()) for statement in _ADD_SERVICES),
        letter,
        ("INSERT INTO services VALUES (?, ?)", (row, body)),
    ]


def _services_in(database: sqlite3.Connection) -> dict[int, bytes]:
    """Return the rows of the table `services`, if the file has it. Raises sqlite3.Error."""
    if database.execute("SELECT 1 FROM sqlite_master WHERE name = 'services'").fetchone() is None:
        return {}
    return dict(database.execute("SELECT key, body FROM services"))


def _with_services(event: Pending, body: bytes) -> MemberEvent:
    """Give an event's members the services that were stored for them. Raises `_UNREADABLE`."""
    version, stored = msgpack.unpackb(body, unicode_errors="surrogateescape")
    if version != _SERVICES_VERSION or not isinstance(event, MemberEvent):
        raise ValueError(f"version {version}, expected {_SERVICES_VERSION} and a change of members")
    services = msgspec.convert(stored, list[tuple[Service, ...]])
    whole = tuple(
        msgspec.structs.replace(member, services=own)
        for member, own in zip((*event.members, *event.before), services, strict=True)
    )
    count = len(event.members)
    return MemberEvent(event.kind, whole[:count], whole[count:])


def encode(pending: Pending) -> bytes:
    """Return an event as it is stored, without the services of its members."""
    fields: list[Any]
    match pending:
        case MemberEvent(kind, members, before):
            fields = [kind.value, _rows(members), _rows(before)]
        case UserEvent(ltime, name, payload, coalesce):
            fields = ["user", ltime, name, payload, coalesce]
        case Lost(count):
            fields = ["lost", count]
    # Names from the network may hold bytes that are not UTF-8.
    packed: bytes = msgpack.packb(fields, unicode_errors="surrogateescape")
    return packed


def decode(body: bytes) -> Pending:
    """Return a stored event.

    Raises ValueError, TypeError, KeyError or msgpack's UnpackException if `body` is not one.
    """
    kind, *fields = msgpack.unpackb(body, unicode_errors="surrogateescape")
    match kind:
        case "user":
            ltime, name, payload, coalesce = fields
            return UserEvent(ltime, name, payload, coalesce)
        case "lost":
            (count,) = fields
            return Lost(count)
        case _:
            rows, *more = fields
            before = {member.name: member for member in _members(*more)}  # 0.1 wrote none
            return MemberEvent.merged(MemberEventKind(kind), _members(rows), before)


def _rows(members: Iterable[Member]) -> list[list[Any]]:
    return [
        [m.name, m.addr, m.port, dict(m.tags), int(m.status), m.versions, m.since] for m in members
    ]


def _members(rows: Iterable[Sequence[Any]] = ()) -> tuple[Member, ...]:
    return tuple(
        Member(name, addr, port, tags, Status(status), versions, *since)
        for name, addr, port, tags, status, versions, *since in rows  # 0.1 wrote no `since`
    )
