"""`StateFile`: a value in a versioned JSON file, which a thread keeps up to date."""

import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from twisted.internet.defer import Deferred, succeed

from serfd.problems import ProblemSlot, unwritable
from serfd.storage.atomic_file import write_atomically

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
        self._clock = clock
        self._retry: Any = None
        self._is_stopped = False
        self._waiting: list[Deferred[str]] = []
        self._is_writing = False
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
        """Write the current value; fires with why that failed, which is logged, or with ""."""
        if self._path is None:
            return succeed("")
        self._cancel_retry()
        saved: Deferred[str] = Deferred()
        self._waiting.append(saved)
        if not self._is_writing:
            _ = Deferred.fromCoroutine(self._write_while_wanted(self._path))
        return saved

    def stop(self) -> Deferred[str]:
        """Finish writing, and retry a failure for the last time: a successor may take the file."""
        self._is_stopped = True
        return self.save() if self._is_writing or self.problem.current else succeed("")

    def _cancel_retry(self) -> None:
        if self._retry is not None and self._retry.active():
            self._retry.cancel()

    async def _write_while_wanted(self, path: Path) -> None:
        self._is_writing = True
        try:
            while self._waiting:
                waiting, self._waiting = self._waiting, []
                content = self._encode(self._current())
                error = await self._in_thread(_write, path, content)
                if error and unwritable(error) != self.problem.current:
                    _log.error("%s", error)
                self.problem.set(unwritable(error) if error else None)
                if error and not (self._waiting or self._is_stopped):
                    self._retry = self._clock.callLater(RETRY, self.save)
                for saved in waiting:
                    saved.callback(error)
        finally:
            self._is_writing = False


def _write(path: Path, content: bytes) -> str:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(path, content)
    except OSError as error:
        return f"cannot write {path}: {error.strerror}"
    return ""
