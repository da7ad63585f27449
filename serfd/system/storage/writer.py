"""`Writer`: keeps a file up to date without letting the reactor wait for the disk.

There is one write at a time, in a thread, and no queue of writes. What changes meanwhile stays with
the file's owner, who merges it, and goes into the next write. So a disk that hangs costs one thread
and no more memory than the owner's content.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from threading import Lock
from typing import Any, TypeAlias

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from serfd.system.storage.disk_deadline import DiskDeadline
from serfd.system.storage.wait_budget import WaitBudget
from serfd.system.timer import Timer

RETRY_AFTER = 30.0
"""Seconds between two attempts to write the snapshot or the keyring, while that fails."""

InThread: TypeAlias = Callable[..., Deferred[Any]]
"""Calls a function with its arguments in another thread; fires with its result in this one."""

HANDED_OVER = sentinel("HANDED_OVER")
"""The result of work in a thread whose real result `eagerly` has, so that nobody awaits it."""

_log = logging.getLogger("serfd.agent")


@dataclass(eq=False, repr=False)
class Writer:
    """Schedules the writes of one file, retries failed ones, and tells callers the outcome."""

    _write: Callable[[], Awaitable[str]]
    """Has a thread write all changes so far. It is not called until a method asks for that."""
    _report: Callable[[str], None]
    """Gets the failure that `_write` returns, or that of a write that hangs."""
    _clock: Any
    _: KW_ONLY
    retry: float
    """The seconds after which a failed write is repeated."""

    def __post_init__(self) -> None:
        self._retry_timer = Timer(self._clock, self.write_now)
        self.is_stopped = False
        """Whether `stop` or `finish` has been called."""
        self._needs_write = False
        self._awaiting_next_write: list[Deferred[str]] = []
        self._awaiting_this_write: list[Deferred[str]] = []
        self.deadline = DiskDeadline(self._clock, self._report_hanging)
        self._is_writing = False
        self.failure = ""
        """Why the last write failed, or a message that the current one hangs; otherwise empty."""

    def write_soon(self) -> None:
        """Write the file now, unless a write has failed and its retry is already scheduled."""
        if not self._retry_timer.is_set:
            self.write_now()

    def write_now(self) -> None:
        """Write the file now, or right after the write that is in progress."""
        self._retry_timer.cancel()
        self._needs_write = True
        if not self._is_writing:
            _ = Deferred.fromCoroutine(self._write_while_needed())

    def written(self) -> Deferred[str]:
        """Write the file; fires with the failure, which is empty after a success.

        It waits for the disk without a time limit, so use it only while stopping.
        """
        written: Deferred[str] = Deferred()
        self._awaiting_next_write.append(written)
        self.write_now()
        return written

    def answered(self) -> Deferred[str]:
        """Write the file; fires with "" or with why it failed. A hanging write is a failure."""
        # While the disk hangs, `wait` fails at once without calling `written`. The write must still
        # be asked for, so that it follows the one that hangs.
        if self.deadline.hangs:
            self.write_now()
        return self.deadline.wait(self.written).addErrback(_why_it_hangs)

    def ended(self) -> Deferred[str]:
        """While a write is under way: fire as `answered` does, but ask for no further one."""
        ended: Deferred[str] = Deferred()
        self._awaiting_this_write.append(ended)
        return self.deadline.wait(lambda: ended).addErrback(_why_it_hangs)

    def report_outcome(self, failure: str) -> None:
        """Report the outcome of a write or other use of the file; after a failure, plan a retry."""
        self.failure = failure
        self._report(failure)
        if failure and not (self._needs_write or self.is_stopped):
            self._retry_timer.set_within(self.retry)

    def stop(self) -> None:
        """Stop retrying failed writes of the file."""
        self.is_stopped = True
        self._retry_timer.cancel()

    def finish(self) -> Deferred[str]:
        """Stop retrying, and write the file once more if a write is under way or has failed.

        Fires with "" on success, or else with the reason for the failure.
        """
        self.stop()
        return self.written() if self._is_writing or self.failure else succeed("")

    async def _write_while_needed(self) -> None:
        self._is_writing = True
        try:
            while self._needs_write:
                waiting, self._awaiting_next_write = self._awaiting_next_write, []
                self._awaiting_this_write = waiting
                self._needs_write = False
                failure = await self.deadline.watch(Deferred.fromCoroutine(self._write_once()))
                self.report_outcome(failure)
                for written in waiting:
                    written.callback(failure)
        finally:
            self._is_writing = False

    async def _write_once(self) -> str:
        try:
            return await self._write()
        except Exception:  # noqa: BLE001 - those who wait must get an answer
            _log.exception("A file was not written because of an internal error")
            return "internal error, see the log"

    def _report_hanging(self, why: str) -> None:
        if why:  # when the write ends, its result is reported
            self.failure = why
            self._report(why)


def _why_it_hangs(failure: Failure) -> str:
    failure.trap(TimeoutError)
    return failure.getErrorMessage()


def eagerly(in_thread: InThread) -> InThread:
    """Wrap `in_thread` so that quick work has its result at once, by briefly blocking on it.

    `WaitBudget` limits the blocking. The result of slower work arrives later, as usual.
    """
    budget = WaitBudget()

    def run(function: Callable[..., object], *args: object) -> Deferred[Any]:
        results: list[object] = []
        running = Lock()  # an Event would cost several times as much
        running.acquire()
        undecided = Lock()  # the thread takes it when it is done, and this one when it gives up

        def work() -> object:
            results.append(function(*args))
            if not undecided.acquire(blocking=False):
                return results[0]
            running.release()
            return HANDED_OVER

        later = in_thread(work)
        if later.called and not later.paused and not results:
            return later
        # If `function` raises, the lock stays held: the wait runs out, and `later` has the error.
        is_done = bool(results) or budget.wait(lambda seconds: running.acquire(timeout=seconds))
        if is_done or not undecided.acquire(blocking=False):
            return succeed(results[0])
        return later

    return run
