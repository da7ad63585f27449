"""`LineFile`: the snapshot's open file. Every method waits for the disk.

A crash leaves either the old file or the new one, complete except perhaps for the last line.
"""

import logging
import os
import stat
from contextlib import suppress

from serfd.base.denials import permission_hint
from serfd.base.errors import ConfigError, UnavailableError
from serfd.system.storage.atomic_file import (
    create,
    renamed,
    sync_directory,
    write_all,
    write_in_place,
    write_synced,
)
from serfd.system.storage.full_disk import write_failure
from serfd.system.storage.open_files import is_gone

SIZE_MAX = 1 << 28
"""Bytes. A longer file is not a snapshot: one of 100,000 nodes has at most about 25 MB."""
MODE = 0o644

_READ_SIZE = 1 << 20
_CLOSED = -1

_log = logging.getLogger("serfd.serf")


class LineFile:
    """A file of lines that is appended to, and now and then replaced by a compacted copy.

    One thread at a time may use it; another may call `write_copy` or `is_gone` meanwhile.
    """

    def __init__(self, path: str) -> None:
        """Open or create the file, and remove an incomplete last line. Raises ConfigError."""
        self.path = os.path.realpath(path)
        self._copy_path = f"{self.path}.compact"
        try:
            self._fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, MODE)
        except OSError as error:
            # If the file's own mode is the cause, the daemon advises a `chown` instead.
            is_file_denied = isinstance(error, PermissionError) and os.path.exists(path)
            hint = "" if is_file_denied else permission_hint(error)
            raise _cannot_open(f"open {path}: {reason(error)}{hint}") from None
        try:
            self._drop_incomplete_line()
        except OSError as error:
            self.close()
            raise _cannot_open(f"mend {path}: {reason(error)}") from None
        except ConfigError:
            self.close()
            raise

    def read_at_start(self) -> bytes:
        """Return the content. Raises ConfigError."""
        try:
            return self.read()
        except OSError as error:
            raise _cannot_open(f"read {self.path}: {reason(error)}") from None

    def read(self) -> bytes:
        """Return the content, even of a file that is gone. Raises OSError."""
        pieces: list[bytes] = []
        at = 0
        while piece := os.pread(self._fd, _READ_SIZE, at):
            pieces.append(piece)
            at += len(piece)
        return b"".join(pieces)

    def append(self, data: bytearray, *, sync: bool) -> None:
        """Write `data`, and remove from it what was written. Raises OSError."""
        write_all(self._fd, data)
        if sync:
            os.fsync(self._fd)
            sync_directory(self.path)  # the file may be new

    def is_gone(self) -> bool:
        """Whether the path no longer leads to the open file."""
        return is_gone(self.path, self._opened)

    def write_copy(self, content: bytes) -> int | None:
        """Write and sync a new file beside this one; return its descriptor. Raises OSError.

        Returns None if there can be no such file, so that this one must be written in place.
        """
        with suppress(OSError):  # creating the file fails then
            os.makedirs(os.path.dirname(self.path), mode=0o700, exist_ok=True)
        mode = stat.S_IMODE(os.fstat(self._fd).st_mode)
        copy = create(self._copy_path, mode, instead_of=self.path)
        if copy is not None:
            try:
                write_synced(copy, content)
            except OSError:
                self.drop(copy)
                raise
        return copy

    def replace_by(self, copy: int | None, content: bytes, copied: int, *, sync: bool) -> None:
        """Complete a copy and let it replace the file, or write the file in place. Raises OSError.

        `copy` is what `write_copy` has returned, and has the first `copied` bytes of `content`.
        With `sync`, the other bytes must survive a power failure too.
        """
        try:
            if copy is not None:
                write_all(copy, bytearray(content[copied:]))
                if sync:
                    os.fsync(copy)
                # If the file cannot be replaced by renaming, it is written in place below.
                if renamed(self._copy_path, self.path):
                    self._opened = os.fstat(copy)
                    old, self._fd = self._fd, copy
                    copy = None
                    os.close(old)
                    return
            write_in_place(self.path, content)
        finally:
            self.drop(copy)

    def drop(self, copy: int | None) -> None:
        """Close and delete what `write_copy` has returned."""
        if copy is not None:
            os.close(copy)
            with suppress(OSError):
                os.unlink(self._copy_path)

    def close(self) -> None:
        """Close the file, without syncing it. A second call does nothing."""
        fd, self._fd = self._fd, _CLOSED  # the next file that is opened may get its number
        if fd != _CLOSED:
            with suppress(OSError):  # the descriptor is released even then
                os.close(fd)

    def _drop_incomplete_line(self) -> None:
        # Otherwise the next line would be appended to it.
        self._opened = status = os.fstat(self._fd)
        if not stat.S_ISREG(status.st_mode):
            raise _cannot_open(f"{self.path} is not a regular file")
        if status.st_size > SIZE_MAX:
            raise _cannot_open(
                f"{self.path} has {status.st_size} bytes, at most {SIZE_MAX} expected"
            )
        whole = self.read_at_start().rfind(b"\n") + 1
        if whole < status.st_size:
            _log.warning("Dropped an unfinished line at the end of snapshot %s", self.path)
            os.ftruncate(self._fd, whole)


def reason(error: OSError) -> str:
    """Return an error's text as Serf would give it."""
    return write_failure((error.strerror or str(error)).lower(), error)


def _cannot_open(why: str) -> UnavailableError:
    return UnavailableError(f"failed to open snapshot: {why}")
