"""The snapshot on disk: read once, then appended to, occasionally replaced (spec/serf 15).

Threads do all the writing. If the disk is full or hangs, the lines that should be written wait in
memory, and memory stays limited because a replacement contains them too.
"""

import logging
import os
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, DeferredLock, gatherResults, succeed

from serfd.base.metrics import Metrics
from serfd.base.problems import ProblemSlot
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.system.storage.atomic_file import sync_directory
from serfd.system.storage.full_disk import unwritten
from serfd.system.storage.line_file import LineFile, reason
from serfd.system.storage.writer import RETRY_AFTER, InThread, Writer
from serfd.system.timer import Timer

FLUSH_WITHIN = 0.1
"""Seconds until an appended line is written."""

_log = logging.getLogger("serfd.serf")


class SnapshotFile:
    """Serf's snapshot as a file of lines, which the reactor writes without waiting for the disk.

    Once the file is open nothing raises: errors are counted, logged once, and writing is retried.
    """

    def __init__(self, path: str, reactor: Any, in_thread: InThread, metrics: Metrics) -> None:
        """Open or create the file, and remove an incomplete last line.

        `metrics` gets the times of writes. Raises ConfigError if the file cannot be used.
        """
        self._file = LineFile(path)
        self._reactor = reactor
        self._in_thread = in_thread
        self._metrics = metrics
        # There are two writers, so that lines are still appended while a long copy is written.
        self._appender = Writer(self._append, self._report, reactor, retry=RETRY_AFTER)
        self._replacer = Writer(self._replace, self._report, reactor, retry=RETRY_AFTER)
        self._file_lock = DeferredLock()
        self._unwritten = bytearray()
        """Lines that are neither in the file nor being written."""
        self._replacement: bytearray | None = None
        """The content that is to replace the file, with the lines appended since; else None."""
        self._awaits_replacement = False
        """Whether lines are missing from the file that only its replacement contains."""
        self._needs_rewrite = False
        """The file is gone, or was not synced, and must be replaced by its own lines."""
        self._must_sync = False
        """Stays set from the first flush that has asked for it."""
        self._is_closed = False
        self._is_sync_failing = False
        self.fault_changed: Callable[..., None] = lambda **_: None
        """Is told whether the file `is_failing`, before those who wait for a write go on."""
        self.earlier_writes: Callable[[], Iterable[Deferred[str]]] = tuple
        """Returns the writes of other files that must end before the lines so far are written."""
        self._flush_timer = Timer(reactor, self._appender.write_soon)
        self.problem = ProblemSlot()
        """Holds a problem from a failed write until everything has been written."""
        self.errors = 0
        """Failed attempts to write."""

    def lines(self) -> list[str]:
        """Return the lines in the file, for `snapshot.replay`; waits for the disk.

        Bytes that are not UTF-8 become surrogates. Raises ConfigError if the file is unreadable.
        """
        # Not splitlines(), which also splits at other characters than newlines.
        return self._file.read_at_start().decode("utf-8", "surrogateescape").split("\n")[:-1]

    def append(self, lines: Iterable[str]) -> None:
        """Append lines, given without newlines; they are written after `FLUSH_WITHIN`."""
        data = _joined(lines)
        if not data or self._is_closed:
            return
        if self._replacement is not None:
            self._replacement += data
        if not self._awaits_replacement:
            self._unwritten += data
            self._flush_timer.set_within(FLUSH_WITHIN)

    def flush(self, *, sync: bool = False) -> Deferred[str]:
        """Write waiting lines now; fires when that is done, has failed or hangs.

        With `sync` they survive a power failure, and so do all later lines. That costs little,
        because a node asks for it when it leaves, and writes few lines after that.
        """
        if self._is_closed:
            return succeed("")
        self._flush_timer.cancel()
        self._must_sync |= sync
        replaced = self._replacer.answered() if self._awaits_replacement else succeed("")
        return replaced.addCallback(lambda _: self._appender.answered())

    async def write_all(self) -> str:
        """Make all lines so far survive a kill; return why that has failed, or ""."""
        # The lines that came with a replacement are only in that.
        is_replaced = self._replacement is not None and not self._is_closed
        failure = await self._replacer.answered() if is_replaced else ""
        if self._unwritten or self._file_lock.locked or self._appender.failure:
            failure = failure or await self.flush()
        return failure

    async def sync(self, *, first: Callable[[], Awaitable[None]]) -> None:
        """Make all lines so far survive a power cut, or report why that has failed.

        `first` is awaited when they are written, and before they are synced.
        """
        await self.write_all()
        await first()
        try:
            await self._in_thread(_sync_file, self._file.path)
        except (OSError, RuntimeError) as error:  # the latter: the system allows no more threads
            if not self._is_sync_failing:
                line = "%s: cannot be synced, so a power cut may undo changes: %s"
                _log.error(line, self._file.path, error)
            self._is_sync_failing = True
            self.rewrite()
        else:
            self._is_sync_failing = False

    def replace(self, lines: Iterable[str]) -> None:
        """Replace all lines so far with equivalent ones, as soon as possible."""
        if self._is_closed:
            return
        self._replacement = bytearray(_joined(lines))
        if self._appender.failure:
            # The replacement contains the waiting lines too; to keep both would need ever more
            # memory.
            self._unwritten.clear()
            self._awaits_replacement = True
        self._replacer.write_soon()

    def restore_if_gone(self) -> None:
        """Write the file again, as soon as possible, if it was deleted or replaced."""
        if not self._is_closed:
            self._appender.write_soon()  # `_append` looks for that, even without lines

    def rewrite(self) -> None:
        """Write the file again, as soon as possible, because a failed sync may have left a hole."""
        if not self._is_closed:
            self._write_again()

    def close(self) -> Deferred[None]:
        """Write and sync everything, and close the file; fires when that is done or has failed."""
        if self._is_closed:
            return succeed(None)
        self._is_closed = self._must_sync = True
        self._flush_timer.cancel()
        self._appender.stop()
        self._replacer.stop()
        return Deferred.fromCoroutine(self._close())

    def abandon(self) -> None:
        """Close a file to which nothing was written."""
        self._is_closed = True
        self._file.close()

    async def _close(self) -> None:
        await self._appender.written()
        await self._replacer.written()
        async with self._file_lock:
            await self._in_thread(self._file.close)

    async def _await_earlier_writes(self) -> None:
        """Call this with `_file_lock`, for which the other writer may be waiting."""
        written = gatherResults(self.earlier_writes())
        if not written.called:
            with self._appender.deadline._paused(), self._replacer.deadline._paused():
                await written

    # Appending.

    async def _append(self) -> str:
        """Append the waiting lines; return why that has failed, or an empty string."""
        began = self._reactor.seconds()
        async with self._file_lock:
            batch, self._unwritten = self._unwritten, bytearray()
            has_lines = bool(batch)
            sync = self._must_sync
            await self._await_earlier_writes()

            def append() -> bool:
                is_gone = self._file.is_gone()
                self._file.append(batch, sync=sync and not is_gone)
                return is_gone

            try:
                is_gone = await self._in_thread(append)
            except OSError as error:
                # `LineFile.append` removes from `batch` what it has written. If nothing is left,
                # the sync has failed, and a second one would succeed even if lines were lost.
                if not batch:
                    self._write_again()
                elif not self._awaits_replacement:
                    self._unwritten[:0] = batch
                return reason(error)
        if has_lines:
            self._sample_duration("serf.snapshot.appendLine", began)
        if is_gone and self._replacement is None and not self._needs_rewrite:
            _log.warning("Snapshot %s was deleted or replaced: writing it again", self._file.path)
            self._write_again()
        return ""

    # Replacing: a thread writes the new content to a copy, while lines are still appended to the
    # old file. Then the lines appended since are added to the copy, and it replaces the file.

    def _write_again(self) -> None:
        self._needs_rewrite = True
        self._replacer.write_soon()

    async def _replace(self) -> str:
        """Replace the file if that is wanted; return the failure."""
        began = self._reactor.seconds()
        try:
            if self._needs_rewrite:
                await self._rescue_lines()
            replacement = self._replacement
            if replacement is None:
                return ""
            copied = bytes(replacement)
            copy = await self._in_thread(partial(self._file.write_copy, copied))
            async with self._file_lock:
                if replacement is not self._replacement:  # `replace` was called again meanwhile
                    await self._in_thread(partial(self._file.drop, copy))
                    return ""
                await self._take_over(copy, replacement, len(copied))
            self._sample_duration("serf.snapshot.compact", began)
            await self._in_thread(partial(sync_directory, self._file.path))
        except OSError as error:
            return reason(error)
        return ""

    async def _rescue_lines(self) -> None:
        """Make the file's lines the replacement, unless there is one. Raises OSError."""
        async with self._file_lock:
            content = await self._in_thread(self._file.read) if self._replacement is None else b""
            if self._replacement is None:
                self._replacement = bytearray(content + self._unwritten)
            self._needs_rewrite = False

    async def _take_over(
        self, copy_descriptor: int | None, replacement: bytearray, copied_size: int
    ) -> None:
        """Let the copy be the file; without a copy, write the file in place. Raises OSError."""
        content = bytes(replacement)
        included = len(self._unwritten)
        await self._await_earlier_writes()
        await self._in_thread(
            partial(
                self._file.replace_by, copy_descriptor, content, copied_size, sync=self._must_sync
            )
        )
        # The file now has `content`, so only the lines appended during that write still wait. If a
        # newer replacement has come meanwhile, it stays to be written.
        if replacement is self._replacement:
            self._unwritten = replacement[len(content) :]
            self._replacement = None
            self._awaits_replacement = False
        else:
            del self._unwritten[:included]
        if self._unwritten or (self._appender.failure and not self._is_closed):
            self._appender.write_now()

    def _sample_duration(self, what: str, began: float) -> None:
        self._metrics.sample(what, self._reactor.seconds() - began)

    def _report(self, failure: str) -> None:
        path = self._file.path
        if failure:
            self.errors += 1
            self.fault_changed(is_failing=True)
            if not self.problem.current:
                self.problem.set(unwritten(f"cannot write {path}: {failure}", failure))
                _log.error(
                    "Failed to write snapshot %s, trying again every %g s: %s",
                    path,
                    RETRY_AFTER,
                    failure,
                )
        elif self.problem.current and not (
            self._appender.failure
            or self._replacer.failure
            or self._awaits_replacement
            or self._needs_rewrite
        ):
            self.problem.set(None)
            self.fault_changed(is_failing=False)
            _log.info("Snapshot %s is written again", path)


def _sync_file(path: str) -> None:
    with suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
        os.fsync(file.fileno())


def _joined(lines: Iterable[str]) -> bytes:
    data = bytearray()
    for line in lines:
        assert "\n" not in line
        data += as_bytes(line) + b"\n"
    return bytes(data)
