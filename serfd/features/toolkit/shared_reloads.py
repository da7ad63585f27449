"""`SharedReloads`: generated files with the same reload command get one reload together.

A program with two such files, like HAProxy with its configuration and a map, must not be reloaded
while only one of them is new.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from msgspec import Struct
from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from serfd.system.net.wakeup import Wakeup
from serfd.system.waiters import Waiters


class Sharer(NamedTuple):
    """One generated file, as the other files see it."""

    command: Callable[[], Sequence[str]]
    """Returns its `run_as`, followed by the program and the arguments of its reload command."""
    written_by: Callable[[], float]
    """Returns the time by which it should be written and checked; a past time if it is not due."""
    hurry: Callable[[], None]
    """Makes the file's update begin now, if it only waits for the members to stop changing."""


@dataclass
class _Batch:
    """The files that wait for one run of a reload command."""

    changes: Wakeup
    timeout: float
    done: set[Sharer] = field(default_factory=set)
    """The files that have had their turn to be written, whatever the outcome."""
    followers: Waiters[None] = field(default_factory=Waiters)
    """The files that wait, except the first, which runs the command."""


class SharedReloads(Struct, eq=False):
    """The generated files of one process; get it from `agent.shared`."""

    _files: dict[Sharer, None] = {}
    _batches: dict[tuple[str, ...], _Batch] = {}

    __repr__ = object.__repr__  # a Struct's would show the commands' arguments

    def add(self, file: Sharer) -> None:
        """Let the reloads of other files wait for this one whenever it is due."""
        self._files[file] = None

    def remove(self, file: Sharer) -> None:
        """Forget a file that is stopping; a reload that it waits for begins at once."""
        self._files.pop(file, None)
        for batch in self._batches.values():
            batch.changes.wake()

    def needs_none(self, file: Sharer) -> None:
        """Note that a file needs no reload, because it is unchanged or could not be written."""
        batch = self._batches.get(tuple(file.command()))
        if batch is not None:
            batch.done.add(file)
            batch.changes.wake()

    async def reload(
        self, file: Sharer, reactor: Any, run: Callable[[float], Awaitable[None]], timeout: float
    ) -> None:
        """Reload for a file that has been written, once the other changed files are too.

        Those are written at once, so that a long `wait` of one file delays no other.

        The first of these files calls its `run` with the longest `timeout` of all, in seconds. All
        of them raise what that call raises.
        """
        command = tuple(file.command())
        batch = self._batches.get(command)
        if batch is not None:
            # Another file is waiting to run this command. Join it: `needs_none` tells it that this
            # file has had its turn.
            batch.timeout = max(batch.timeout, timeout)
            self.needs_none(file)
            return await batch.followers.wait()
        batch = self._batches[command] = _Batch(Wakeup(reactor), timeout, {file})
        try:
            try:
                while (left := self._hurry_others(command, batch, reactor.seconds())) > 0:
                    await batch.changes.wait(left)
            finally:
                # A file that is written from now on may be too late for this reload, and so begins
                # a new batch.
                del self._batches[command]
            await run(batch.timeout)
        except Exception as error:
            # If this file's run was cancelled, the others get an OSError instead, and so retry.
            is_cancelled = isinstance(error, CancelledError)
            shared = InterruptedError("its reload was aborted") if is_cancelled else error
            batch.followers.fire(Failure(shared))
            raise
        batch.followers.fire(None)

    def _hurry_others(self, command: tuple[str, ...], batch: _Batch, now: float) -> float:
        """Have the files that are due written; return the seconds that the batch may still wait."""
        # A file of this batch was removed because it is stopping, so its reload must not wait.
        if not batch.done <= self._files.keys():
            return 0.0
        others = [
            file
            for file in self._files
            if file not in batch.done and tuple(file.command()) == command
        ]
        for other in others:
            other.hurry()
        return max((file.written_by() - now for file in others), default=0.0)
