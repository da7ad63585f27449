"""`StateFile`: a value in a versioned JSON file, which a thread keeps up to date.

The daemon and plugins keep their state in such files. A later release may have written parts that
this one does not know. `Unknowns` keeps those parts, so that each save writes them back.
"""

import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, succeed

from serfd.base.errors import NotStored
from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.protocol.formats import Unknowns, unknown_in_file
from serfd.system.storage.atomic_file import write_atomically
from serfd.system.storage.full_disk import failure_of, unwritten
from serfd.system.storage.open_files import LOOK_INTERVAL
from serfd.system.storage.writer import Writer
from serfd.system.timer import Timer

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
    """A small file that is read once, and replaced whenever its value is saved.

    All saves that are requested during one write are carried out by the next write.
    """

    def __init__(
        self,
        path: Path | None,
        current: Callable[[], object],
        in_thread: Callable[..., Deferred[str]],
        clock: Any,
        *,
        encode: Callable[[Any], bytes] = _versioned,
    ) -> None:
        """Set up the file at `path`, or none; `current()` returns the value to write.

        `encode` is for a file with a format of its own, without serfd's version around the value.
        `load` cannot read such a file; `read` can, if it is JSON.
        """
        self._encode = encode
        self._path = path
        self._current = current
        self._in_thread = in_thread
        self._writer = Writer(self._write_current, self._report, clock, retry=RETRY)
        self._unknown = Unknowns()
        self._unknown_top_level = Unknowns()
        self._unwritable: NodeProblem | None = None
        self._set_aside: NodeProblem | None = None
        self._aside: Path
        """What the file is renamed to if it is unreadable."""
        self._expiry = Timer(clock, self._forget_unknown)
        self._next_look = Timer(clock, self._look_for_aside)
        self.problem = ProblemSlot()
        """Holds a problem while the file is unwritable, set aside as unreadable, or partly
        unknown."""

    def read[T](self, kind: type[T], *, sets_aside: bool = True) -> T | None:
        """Return the stored value as a type that msgspec can convert to; None without a file.

        A key that the type lacks is ignored, and an entry of a list or map that does not fit the
        type is left out. Both are written back with each save, and `problem` names them.

        A file that cannot be read at all is set aside as by `load`. Without `sets_aside` it stays,
        and OSError or ValueError is raised.
        """
        reading = self._load if sets_aside else self._parsed
        return reading(lambda value, unknown: unknown.read(value, kind))

    def load[T](self, parse: Callable[[Any], T]) -> T | None:
        """Return what `parse` makes of the stored value; None without a file.

        A file that cannot be read, or for which `parse` raises ValueError, is renamed to
        `*.unreadable`. That is logged, and `problem` names it until it is deleted.
        """
        return self._load(lambda value, _: parse(value))

    def expire_unknown(self, delay: float) -> None:
        """After `delay` seconds, discard the parts of the file that this release cannot read."""
        if delay <= 0:
            self._forget_unknown()
        elif (self._unknown or self._unknown_top_level) and not self._writer.is_stopped:
            self._expiry.set_within(delay)

    def save(self) -> Deferred[str]:
        """Write the current value; fires with "" on success, else with the error, which is logged.

        It waits for the disk however long that takes, so prefer `save_in_time` except in a stop.
        """
        if self._path is None:
            return succeed("")
        return self._writer.written().addCallback(self._with_path)

    def save_soon(self) -> None:
        """Write the current value, for a caller that does not need the outcome."""
        if self._path is not None:
            self._writer.write_now()

    def save_in_time(self) -> Deferred[str]:
        """Write the current value like `save`, but give up waiting after 5 s; the write goes on."""
        if self._path is None:
            return succeed("")
        return self._writer.answered().addCallback(self._with_path)

    def commit(self) -> Deferred[None]:
        """Write the current value for a command whose change is already in effect.

        Fails with NotStored if the write fails or hangs. Writing continues in either case.
        """
        return self.save_in_time().addCallback(_raise_unless_stored)

    def stop(self) -> Deferred[str]:
        """Finish the pending write, and repeat a failed one for the last time.

        No retry follows, because the next daemon or plugin may already be using the file.
        """
        self._expiry.cancel()
        self._next_look.cancel()
        return self._writer.finish().addCallback(self._with_path)

    def _load[T](self, parse: Callable[[Any, Unknowns], T]) -> T | None:
        if self._path is None:
            return None
        found = None
        self._aside = aside = self._path.with_suffix(".unreadable")
        try:
            found = self._parsed(parse)
        except (OSError, ValueError) as error:
            _log.error("Cannot read %s, keeping it as %s: %s", self._path, aside.name, error)
            with suppress(OSError):
                self._path.replace(aside)
        self._report_set_aside(os.path.exists(aside))
        return found

    def _parsed[T](self, parse: Callable[[Any, Unknowns], T]) -> T | None:
        """Return the stored value, or None without a file. Raises OSError and ValueError."""
        if self._path is None:
            return None
        try:
            state = msgspec.json.decode(self._path.read_bytes())
            if self._encode is _versioned:
                content = self._unknown_top_level.read(state, _Content)
                if content.version != VERSION:
                    raise ValueError(f"its version is {content.version}, expected {VERSION}")
                state = content.state
            found = parse(state, self._unknown)
        except FileNotFoundError:
            return None
        except (ValueError, RecursionError) as error:
            self._forget_unknown()
            raise ValueError(str(error)) from None
        if problem := self._unknown_problem():
            _log.warning("%s", problem.cause)
        self._update_problem()
        return found

    def _report_set_aside(self, is_there: object) -> None:
        """List the renamed, unreadable file as a problem, until somebody deletes it."""
        aside = self._aside
        self._set_aside = None
        if is_there:
            cause = f"{self._path} could not be read, and was set aside as {aside.name}"
            remedy = f"the log says why; restore what you need from {aside}, and delete it"
            self._set_aside = NodeProblem("format", cause, remedy, "warning", (), str(self._path))
            if not self._writer.is_stopped:
                self._next_look.set(LOOK_INTERVAL)
        self._update_problem()

    def _look_for_aside(self) -> None:
        looked = self._in_thread(os.path.exists, self._aside).addErrback(lambda _: True)
        _ = looked.addCallback(self._report_set_aside)

    def _forget_unknown(self) -> None:
        self._unknown.forget()
        self._unknown_top_level.forget()
        self._update_problem()

    def _unknown_problem(self) -> NodeProblem | None:
        parts = [*self._unknown.descriptions(), *self._unknown_top_level.descriptions()]
        return unknown_in_file(self._path, parts)

    def _update_problem(self) -> None:
        self.problem.set(self._unwritable or self._set_aside or self._unknown_problem())

    def _write_current(self) -> Deferred[str]:
        content = self._encode(self._current())
        if self._unknown or self._unknown_top_level:
            document = self._unknown_top_level.restored(msgspec.json.decode(content))
            self._unknown.restored(document["state"] if self._encode is _versioned else document)
            content = msgspec.json.encode(document)
        return self._in_thread(failure_of, _write, self._path, content)

    def _with_path(self, failure: str) -> str:
        return failure and f"cannot write {self._path}: {failure}"

    def _report(self, failure: str) -> None:
        error = self._with_path(failure)
        problem = unwritten(error, failure) if error else None
        if error and problem != self._unwritable:
            _log.error("%s", error)
        self._unwritable = problem
        self._update_problem()


def load_with_unknowns[T](file: StateFile, parse: Callable[[Any, Unknowns], T]) -> T | None:
    """Read a state file like `StateFile.load`, but also give `parse` the file's `Unknowns`.

    That object keeps the parts of the file that this release cannot read, to write them back.

    It is no method, because `Unknowns` is not offered to plugins.
    """
    return file._load(parse)


def _raise_unless_stored(error: str) -> None:
    if error:
        raise NotStored(f"the change holds, but a restart would undo it: {error}")


def _write(path: Path, content: bytes) -> None:
    try:
        write_atomically(path, content)
    except FileNotFoundError:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(path, content)
