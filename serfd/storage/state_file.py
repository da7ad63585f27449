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

T = TypeVar("T")

VERSION = 1
RETRY = 5.0
"""Seconds after a failed write until the next attempt."""
WRITE_TIME_MAX = 5.0
"""Seconds after which a write counts as hanging: it is a problem, and no command waits for it."""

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
        self._unanswered: list[Deferred[str]] = []
        """The results of `save_in_time` that have not fired."""
        self._is_wanted = False
        """Whether the value has changed since the last write began."""
        self._is_writing = False
        self._hanging = ""
        """Why a write that has not ended is a problem; empty while it is none."""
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
        saved: Deferred[str] = Deferred()
        self._waiting.append(saved)
        self.save_soon()
        return saved

    def save_soon(self) -> None:
        """Write the current value, for a caller that does not need the outcome."""
        self._cancel_retry()
        self._is_wanted = True
        if self._path is not None and not self._is_writing:
            _ = Deferred.fromCoroutine(self._write_while_wanted(self._path))

    def save_in_time(self) -> Deferred[str]:
        """Like `save`, but a write that hangs counts as failed. Writing continues all the same."""
        outcome: Deferred[str] = Deferred()
        self._unanswered.append(outcome)
        if self._hanging:
            self.save_soon()
            self._answer(outcome, self._hanging)
        else:
            _ = self.save().addCallback(lambda error: self._answer(outcome, error))
        return outcome

    def commit(self) -> Deferred[None]:
        """Write the current value, for a command whose change holds already.

        Fails with NotStored if the write fails or hangs. Writing continues in either case.
        """
        return self.save_in_time().addCallback(_raise_unless_stored)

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
            while self._is_wanted:
                waiting, self._waiting, self._is_wanted = self._waiting, [], False
                content = self._encode(self._current())
                overdue = self._clock.callLater(WRITE_TIME_MAX, self._write_hangs)
                try:
                    error = await self._in_thread(_write, path, content)
                finally:
                    self._hanging = ""
                    if overdue.active():
                        overdue.cancel()
                self._report(error)
                if error and not (self._is_wanted or self._is_stopped):
                    self._retry = self._clock.callLater(RETRY, self.save_soon)
                for saved in waiting:
                    saved.callback(error)
        finally:
            self._is_writing = False

    def _write_hangs(self) -> None:
        why = f"cannot write {self._path}: the disk has not answered for {WRITE_TIME_MAX:g} s"
        self._hanging = why
        self._report(why)
        for outcome in self._unanswered.copy():
            self._answer(outcome, why)

    def _report(self, error: str) -> None:
        problem = unwritable(error) if error else None
        if error and problem != self.problem.current:
            _log.error("%s", error)
        self.problem.set(problem)

    def _answer(self, outcome: Deferred[str], error: str) -> None:
        if outcome in self._unanswered:  # otherwise it was answered when the write hung
            self._unanswered.remove(outcome)
            outcome.callback(error)


def _raise_unless_stored(error: str) -> None:
    if error:
        raise NotStored(f"the change holds, but a restart would undo it: {error}")


def _write(path: Path, content: bytes) -> str:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(path, content)
    except OSError as error:
        return f"cannot write {path}: {error.strerror}"
    return ""
