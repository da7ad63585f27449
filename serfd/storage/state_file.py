"""`StateFile`: a value in a versioned JSON file, which a thread keeps up to date."""

import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from twisted.internet.defer import Deferred, succeed

from serfd.errors import NotStored
from serfd.problems import ProblemSlot, unwritable
from serfd.storage.atomic_file import write_atomically
from serfd.storage.writer import Writer

T = TypeVar("T")

VERSION = 1
RETRY = 5.0
"""Seconds after a failed write until the next attempt."""

_log = logging.getLogger("serfd.agent")


class _Content(msgspec.Struct):
    version: int
    state: Any = None


def _versioned(state: object) -> bytes:
    return msgspec.json.encode(_Content(VERSION, state))


class StateFile:
    """Saves that are asked for during a write share the next one."""

    def __init__(
        self,
        path: Path | None,
        current: Callable[[], object],
        in_thread: Callable[..., Deferred[str]],
        clock: Any,
        *,
        encode: Callable[[Any], bytes] = _versioned,
    ) -> None:
        """`current` returns the value to write. Without a `path`, nothing is stored.

        `encode` is for a file with a format of its own, which `load` cannot read.
        """
        self._encode = encode
        self._path = path
        self._current = current
        self._in_thread = in_thread
        self._writer = Writer(self._write_current, self._report, clock, retry=RETRY)
        self.problem = ProblemSlot()

    def load(self, parse: Callable[[Any], T]) -> T | None:
        """Return the stored value, if any. A file that cannot be read is logged and set aside."""
        if self._path is None:
            return None
        try:
            content = msgspec.json.decode(self._path.read_bytes(), type=_Content)
            if content.version != VERSION:
                raise ValueError(f"its version is {content.version}, expected {VERSION}")
            return parse(content.state)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
            aside = self._path.with_suffix(".unreadable")
            _log.error("Cannot read %s, keeping it as %s: %s", self._path, aside.name, error)
            with suppress(OSError):
                self._path.replace(aside)
            return None

    def save(self) -> Deferred[str]:
        """Write the current value; fires with why that failed, which is logged, or with "".

        A write counts as failed after 5 s, and continues all the same. After `stop`, the result
        waits for the disk however long that takes.
        """
        if self._path is None or not self._writer.is_stopped:
            return self.save_in_time()
        return self._writer.written().addCallback(self._with_path)

    def save_soon(self) -> None:
        """Write the current value, for a caller that does not need the outcome."""
        if self._path is not None:
            self._writer.write_now()

    def save_in_time(self) -> Deferred[str]:
        """Like `save`, but a write counts as failed after 5 s even after `stop`."""
        if self._path is None:
            return succeed("")
        return self._writer.answered().addCallback(self._with_path)

    def commit(self) -> Deferred[None]:
        """Write the current value, for a command whose change holds already.

        Fails with NotStored if the write fails or hangs. Writing continues in either case.
        """
        return self.save_in_time().addCallback(_raise_unless_stored)

    def stop(self) -> Deferred[str]:
        """Finish writing, and retry a failure for the last time: a successor may take the file."""
        return self._writer.finish().addCallback(self._with_path)

    def _write_current(self) -> Deferred[str]:
        return self._in_thread(_write, self._path, self._encode(self._current()))

    def _with_path(self, failure: str) -> str:
        return failure and f"cannot write {self._path}: {failure}"

    def _report(self, failure: str) -> None:
        error = self._with_path(failure)
        problem = unwritable(error) if error else None
        if error and problem != self.problem.current:
            _log.error("%s", error)
        self.problem.set(problem)


def _raise_unless_stored(error: str) -> None:
    if error:
        raise NotStored(f"the change holds, but a restart would undo it: {error}")


def _write(path: Path, content: bytes) -> str:
    try:
        try:
            write_atomically(path, content)
        except FileNotFoundError:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(path, content)
    except OSError as error:
        return error.strerror or str(error)
    return ""
