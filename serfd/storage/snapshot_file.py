"""The snapshot on disk: read once, then appended to, occasionally replaced (spec/serf 15).

A crash leaves either the old file or the new one, complete except perhaps for the last line. If the
disk is full, the lines that should be written wait in memory, and memory stays limited because a
replacement contains them too.
"""

import logging
import os
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Protocol, TypeAlias

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.python.failure import Failure

from serfd.errors import ConfigError, UnavailableError
from serfd.metrics import Metrics
from serfd.problems import ProblemSlot, unwritable
from serfd.storage.atomic_file import (
    create,
    renamed,
    sync_directory,
    write_all,
    write_in_place,
    write_synced,
)
from serfd.storage.open_files import is_gone
from serfd.wire.gomsgpack import as_bytes

FLUSH_WITHIN = 0.1
"""Seconds until an appended line is in the file."""
RETRY_AFTER = 30.0
"""Seconds between two attempts when writing fails."""
SIZE_MAX = 1 << 28
"""Bytes. A longer file is not a snapshot: one of 100,000 nodes has at most about 25 MB."""
MODE = 0o644

_READ_SIZE = 1 << 20

_log = logging.getLogger("serfd.serf")

DeferToThread: TypeAlias = Callable[[Callable[[], Any]], "Deferred[Any]"]
"""Calls a function in another thread; fires with its result in this thread."""


class Reactor(Protocol):
    """The part of Twisted's reactor that is used here, of `IReactorTime`."""

    def seconds(self) -> float:
        """Monotonic seconds."""

    def callLater(self, delay: float, callable: Callable[..., object]) -> IDelayedCall:
        """Call after `delay` seconds."""


class _State(Enum):
    APPENDING = auto()
    STUCK = auto()
    """The last attempt to append failed."""
    BEHIND = auto()
    """Lines are missing from the file that only its replacement contains."""
    CLOSED = auto()


class SnapshotFile:
    """A file of lines.

    Once the file is open nothing raises: errors are counted, logged once, and writing is retried.
    """

    def __init__(
        self, path: str, reactor: Reactor, defer_to_thread: DeferToThread, metrics: Metrics
    ) -> None:
        """Open or create the file, and remove an incomplete last line.

        `metrics` gets the times of writes. Raises ConfigError if the file cannot be used.
        """
        self._path = os.path.realpath(path)
        self._reactor = reactor
        self._defer_to_thread = defer_to_thread
        self._metrics = metrics
        self._unwritten = bytearray()
        """Lines that are not in the file yet."""
        self._replacement: bytearray | None = None
        """The wanted content of the file, including lines appended since."""
        self._state = _State.APPENDING
        self._is_synced = False
        """Whether lines must survive a power failure, since the first flush that asked for it."""
        self._is_replacing = False
        """Whether a thread writes a replacement."""
        self._job: Deferred[Any] | None = None
        """The last replacement; kept here because each Deferred must have an owner."""
        self._flush_call: IDelayedCall | None = None
        self._replace_call: IDelayedCall | None = None
        self.problem = ProblemSlot()
        """Whether an error was logged, and something is still not written."""
        self.errors = 0
        """Failed attempts to write."""
        try:
            self._fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, MODE)
        except OSError as error:
            raise _cannot_open(f"open {path}: {_reason(error)}") from None
        try:
            self._mend()
        except OSError as error:
            os.close(self._fd)
            raise _cannot_open(f"mend {path}: {_reason(error)}") from None
        except ConfigError:
            os.close(self._fd)
            raise

    def lines(self) -> list[str]:
        """Return the lines in the file, for `serfd.serf.snapshot.replay`.

        Bytes that are not UTF-8 become surrogates. Raises ConfigError if the file is unreadable.
        """
        # Not splitlines(), which also splits at other characters than newlines.
        return self._content().decode("utf-8", "surrogateescape").split("\n")[:-1]

    def append(self, lines: Iterable[str]) -> None:
        """Append lines, given without newlines; they are in the file after `FLUSH_WITHIN`."""
        data = _joined(lines)
        if not data or self._state is _State.CLOSED:
            return
        if self._replacement is not None:
            self._replacement += data
        if self._state is not _State.BEHIND:
            self._unwritten += data
            self._flush_later(FLUSH_WITHIN)

    def flush(self, *, sync: bool = False) -> None:
        """Write waiting lines now. With `sync` they survive a power failure; this may take long.

        All later lines do too: a leave is followed by few.
        """
        if self._state is _State.CLOSED:
            return
        if self._flush_call is not None:
            self._flush_call.cancel()
            self._flush_call = None
        began = self._reactor.seconds()
        self._is_synced |= sync
        try:
            write_all(self._fd, self._unwritten)
            if self._is_synced:
                os.fsync(self._fd)
                sync_directory(self._path)  # the file may be new
        except OSError as error:
            if not self._unwritten:
                self._not_synced(error)
                return
            if self._state is _State.APPENDING:
                self._state = _State.STUCK
            self._failed(error)
            self._flush_later(RETRY_AFTER)
        else:
            if self._state is _State.STUCK:
                self._state = _State.APPENDING
            self._took("serf.snapshot.appendLine", began)
            self._succeeded()

    def replace(self, lines: Iterable[str]) -> None:
        """Replace all lines so far with equivalent ones, as soon as possible."""
        if self._state is _State.CLOSED:
            return
        self._replacement = bytearray(_joined(lines))
        if self._state is _State.STUCK:
            # The replacement contains the waiting lines too; to keep both would need ever more
            # memory.
            self._unwritten.clear()
            self._state = _State.BEHIND
        if not self._is_replacing and self._replace_call is None:
            self._start_to_replace()

    def restore_if_gone(self) -> None:
        """Write the file again, as soon as possible, if it was deleted or replaced."""
        # A replacement that is under way brings it back anyway.
        if self._state is not _State.CLOSED and self._replacement is None and self._rescue():
            self._start_to_replace()

    def is_gone(self) -> bool:
        """Whether the path no longer leads to the open file. Any thread may ask."""
        return is_gone(self._path, self._opened)

    def close(self) -> None:
        """Write and sync everything, and close the file."""
        if self._state is _State.CLOSED:
            return
        if self._rescue() or self._state is _State.BEHIND:
            self._replace_in_this_thread()
        self.flush(sync=True)
        self._state = _State.CLOSED
        for call in (self._flush_call, self._replace_call):
            if call is not None:
                call.cancel()
        os.close(self._fd)

    # Appending.

    def _mend(self) -> None:
        """Remove an incomplete last line: the next line would be appended to it."""
        self._opened = status = os.fstat(self._fd)
        if not stat.S_ISREG(status.st_mode):
            raise _cannot_open(f"{self._path} is not a regular file")
        if status.st_size > SIZE_MAX:
            raise _cannot_open(
                f"{self._path} has {status.st_size} bytes, at most {SIZE_MAX} expected"
            )
        whole = self._content().rfind(b"\n") + 1
        if whole < status.st_size:
            _log.warning("Dropped an unfinished line at the end of snapshot %s", self._path)
            os.ftruncate(self._fd, whole)

    def _content(self) -> bytes:
        pieces: list[bytes] = []
        at = 0
        try:
            while piece := os.pread(self._fd, _READ_SIZE, at):
                pieces.append(piece)
                at += len(piece)
        except OSError as error:
            raise _cannot_open(f"read {self._path}: {_reason(error)}") from None
        return b"".join(pieces)

    def _flush_later(self, delay: float) -> None:
        if self._flush_call is None:
            self._flush_call = self._reactor.callLater(delay, self._flush_due)

    def _flush_due(self) -> None:
        self._flush_call = None
        self.flush()
        self.restore_if_gone()

    def _not_synced(self, error: OSError) -> None:
        """Replace the file later: a second fsync succeeds even if the first one has lost lines."""
        if self._replacement is None:
            self._replacement = bytearray(self._content())
        self._replace_later(error)

    # Replacing: another thread writes the new content to a copy, while lines are still appended to
    # the old file. Then the lines appended since are added to the copy, and it replaces the file.

    def _rescue(self) -> bool:
        """If the file is gone, make its lines the replacement; return whether it is gone."""
        if not self.is_gone():
            return False
        if self._replacement is None:
            _log.warning("Snapshot %s was deleted or replaced: writing it again", self._path)
            try:
                self._replacement = bytearray(self._content() + self._unwritten)
            except UnavailableError as error:
                _log.error("%s", error)
                return False
        with suppress(OSError):  # writing fails then, and is retried
            os.makedirs(os.path.dirname(self._path), mode=0o700, exist_ok=True)
        return True

    def _start_to_replace(self) -> None:
        self._replace_call = None
        self._is_replacing = True
        began = self._reactor.seconds()
        replacement = self._replacement
        assert replacement is not None
        copied = bytes(replacement)
        mode = stat.S_IMODE(os.fstat(self._fd).st_mode)
        self._job = (
            self._defer_to_thread(lambda: _write_copy(self._copy_path, self._path, copied, mode))
            .addCallback(self._take_over, replacement, len(copied), began)
            .addErrback(self._not_replaced)
            .addErrback(_log_bug)
        )

    @property
    def _copy_path(self) -> str:
        return f"{self._path}.compact"

    def _take_over(
        self, copy: int | None, replacement: bytearray, copied: int, began: float
    ) -> "Deferred[Any] | None":
        """Complete the copy and let it replace the file, or write the file in place.

        Args:
            copy: the copy's descriptor; None if there can be no copy.
            replacement: the whole content.
            copied: the bytes of it that are in the copy.
            began: the reactor's time at the start.
        """
        self._is_replacing = False
        if self._state is _State.CLOSED or replacement is not self._replacement:
            self._drop(copy)
            if self._state is not _State.CLOSED:
                self._start_to_replace()
            return None
        has_moved = False
        try:
            if copy is not None:
                write_all(copy, replacement[copied:])
                if self._is_synced:
                    os.fsync(copy)
                has_moved = renamed(self._copy_path, self._path)
            if not has_moved:
                write_in_place(self._path, bytes(replacement))
        except OSError:
            self._drop(copy)
            raise
        if copy is not None and has_moved:
            os.close(self._fd)
            self._fd, self._opened = copy, os.fstat(copy)
        else:
            self._drop(copy)
        self._replacement = None
        self._unwritten.clear()
        self._state = _State.APPENDING
        self._took("serf.snapshot.compact", began)
        self._succeeded()
        return self._defer_to_thread(lambda: sync_directory(self._path))

    def _drop(self, copy: int | None) -> None:
        if copy is not None:
            os.close(copy)
            with suppress(OSError):
                os.unlink(self._copy_path)

    def _not_replaced(self, failure: Failure) -> None:
        self._is_replacing = False
        failure.trap(OSError)
        assert isinstance(failure.value, OSError)
        if self._state is _State.CLOSED:
            return
        self._replace_later(failure.value)

    def _replace_later(self, error: OSError) -> None:
        self._failed(error)
        if self._replacement is not None and self._replace_call is None and not self._is_replacing:
            self._replace_call = self._reactor.callLater(RETRY_AFTER, self._start_to_replace)

    def _replace_in_this_thread(self) -> None:
        assert self._replacement is not None
        mode = stat.S_IMODE(os.fstat(self._fd).st_mode)
        try:
            content = bytes(self._replacement)
            copy = _write_copy(self._copy_path, self._path, content, mode)
            if copy is None or not renamed(self._copy_path, self._path):
                write_in_place(self._path, content)
                self._drop(copy)
            else:
                os.close(copy)
                sync_directory(self._path)
        except OSError as error:
            self._failed(error)

    def _took(self, what: str, began: float) -> None:
        self._metrics.sample(what, self._reactor.seconds() - began)

    # Errors.

    def _failed(self, error: OSError) -> None:
        self.errors += 1
        if not self.problem.current:
            self.problem.set(unwritable(f"cannot write {self._path}: {_reason(error)}"))
            _log.error(
                "Failed to write snapshot %s, trying again every %g s: %s",
                self._path,
                RETRY_AFTER,
                _reason(error),
            )

    def _succeeded(self) -> None:
        if self.problem.current and not self._unwritten and self._replacement is None:
            self.problem.set(None)
            _log.info("Snapshot %s is written again", self._path)


def _write_copy(copy: str, path: str, content: bytes, mode: int) -> int | None:
    """Write and sync the file `copy`; return its descriptor. Raises OSError.

    Returns None if there can be no copy beside `path`, which must then be written in place.
    """
    fd = create(copy, mode, instead_of=path)
    if fd is None:
        return None
    try:
        write_synced(fd, content)
    except OSError:
        os.close(fd)
        with suppress(OSError):
            os.unlink(copy)
        raise
    return fd


def _joined(lines: Iterable[str]) -> bytes:
    data = bytearray()
    for line in lines:
        assert "\n" not in line
        data += as_bytes(line) + b"\n"
    return bytes(data)


def _cannot_open(why: str) -> UnavailableError:
    return UnavailableError(f"failed to open snapshot: {why}")


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()


def _log_bug(failure: Failure) -> None:
    _log.error("A snapshot was not replaced", extra={"details": failure})
