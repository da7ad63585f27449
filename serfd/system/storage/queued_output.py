"""The daemon's stdout and stderr, which a thread writes, so that no reader or disk can stall it.

What a socket or a pipe can take without waiting needs no thread, and is written at once.
Writing never raises. What cannot be written, or finds no room in the queue, is dropped and counted.
"""

import atexit
import os
import stat
import sys
import threading
from collections.abc import Callable
from io import RawIOBase, TextIOWrapper
from operator import call
from typing import Any, NamedTuple

from serfd.system.storage.wait_budget import WaitBudget

QUEUE_MAX = 1 << 20
"""Bytes that wait for stdout, and for stderr; further lines are dropped."""
EXIT_WAIT_MAX = 1.0
"""Seconds for which a process that ends waits for its last lines to be written."""

_queues: dict[int, OutputQueue] = {}
"""The queue of each descriptor; both have the same if they lead to one file."""
_streams: list[TextIOWrapper] = []
"""Keeps the streams open when a plugin replaces them with its own wrappers of their `buffer`."""


class LossListeners(NamedTuple):
    """Who is told of dropped lines."""

    soon: Callable[..., object] = call
    """Schedules a call, `soon(function, *args)`, in the thread in which the other two must run."""
    dropped: Callable[[int], object] = lambda lines: None
    """Gets the number of lines that were dropped since its last call."""
    resumed: Callable[[int], object] = lambda lines: None
    """Gets the number of lines in a gap, when writing works again."""


class OutputQueue:
    """The bytes that wait for one descriptor. Any thread and any signal handler may add some."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._changed = threading.Condition()  # its lock is reentrant
        self._waiting = bytearray()
        self._size = 0
        """The bytes that wait or are being written."""
        self._ends_with_newline = True
        self._is_dropping = False
        self._unreported_drops = 0
        self._lines_in_gap = 0
        """The lines that were dropped since `losses.resumed` was last called."""
        self._can_skip_thread = _may_write_without_waiting(descriptor)
        self._budget = WaitBudget()
        self._thread: threading.Thread | None = None
        self.write: Callable[[bytes], object] = self._enqueue
        """Takes bytes for the descriptor."""
        self.losses = LossListeners()

    def finish(self) -> None:
        """Wait briefly for the queue, and then do without the thread, which Python's exit halts.

        If the queue is stuck, later bytes are discarded.
        """
        if self.write == self._enqueue:
            with self._changed:
                is_empty = self._changed.wait_for(self._is_empty, EXIT_WAIT_MAX)
                self.write = self._write_now if is_empty else lambda data: None

    def do_without_thread(self) -> None:
        """Write in the caller's thread from now on."""
        self.write = self._write_now

    def _enqueue(self, data: bytes) -> None:
        """Write the bytes at once if that cannot block; otherwise queue them, or drop them."""
        with self._changed:
            if self._thread is None and not self._start():
                self._write_now(data)
                return
            if self._can_skip_thread and not (self._size or self._lines_in_gap):
                data = self._write_without_waiting(data)
                if not data:
                    return
            # Once lines are dropped, all are until the queue is empty: the log gets one gap.
            if self._size and (self._is_dropping or self._size + len(data) > QUEUE_MAX):
                if not (self._is_dropping or self._ends_with_newline):
                    self._add(b"\n")
                self._is_dropping = True
                self._count_dropped(data)
                return
            keeps_up = self._is_empty()
            self._is_dropping = False
            self._add(data)
            # While the reader keeps up, wait briefly for the thread, so that the bytes are normally
            # out when this returns.
            if keeps_up:
                self._budget.wait(lambda limit: self._changed.wait_for(self._is_empty, limit))

    def _write_without_waiting(self, data: bytes) -> bytes:
        """Return what is left for the thread, which also deals with errors."""
        try:
            return data[os.pwritev(self._descriptor, [data], -1, os.RWF_NOWAIT) :]
        except BlockingIOError:
            return data
        except OSError, NotImplementedError:  # Terminals and older systems do not offer this.
            self._can_skip_thread = False
            return data

    def _is_empty(self) -> bool:
        return not self._size

    def _add(self, data: bytes) -> None:
        self._size += len(data)
        self._waiting += data
        self._ends_with_newline = data.endswith(b"\n")
        self._changed.notify_all()

    def _count_dropped(self, lost: bytes) -> None:
        if lines := lost.count(b"\n"):
            self._lines_in_gap += lines
            self._unreported_drops += lines
            if self._unreported_drops == lines:  # otherwise a call is on its way
                self.losses.soon(self._pass_on_count)

    def _pass_on_count(self) -> None:
        with self._changed:
            lines, self._unreported_drops = self._unreported_drops, 0
        self.losses.dropped(lines)

    def _start(self) -> bool:
        self._thread = threading.Thread(target=self._work, name="output", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:  # the system allows no more threads
            self._thread = None
        return self._thread is not None

    def _work(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting)
                batch, self._waiting = self._waiting, bytearray()
            lost = self._write_now(bytes(batch))
            with self._changed:
                self._size -= len(batch)
                self._count_dropped(lost)
                if self._lines_in_gap and not lost and self._is_empty():
                    lines, self._lines_in_gap = self._lines_in_gap, 0
                    self.losses.soon(self.losses.resumed, lines)
                self._changed.notify_all()

    def _write_now(self, data: bytes) -> bytes:
        """Return what could not be written, as to a full disk or a pipe without a reader."""
        try:
            while data:
                data = data[os.write(self._descriptor, data) :]
        except OSError:
            return data
        return b""


def _may_write_without_waiting(descriptor: int) -> bool:
    """Whether `RWF_NOWAIT` may be tried. Not for a file: a frozen file system blocks even that."""
    return hasattr(os, "RWF_NOWAIT") and not stat.S_ISREG(os.fstat(descriptor).st_mode)


class _Batch:
    """A block whose output is written in one piece at its end.

    Each write costs a system call or a turn of the thread, and a merge of clusters logs thousands
    of lines. Other threads' output is not held back: it may say that the block hangs.
    """

    def __init__(self) -> None:
        self._thread: int | None = None
        self._held: dict[OutputQueue, list[bytes]] = {}

    def __enter__(self) -> None:
        self._thread = threading.get_ident()

    def __exit__(self, *_: object) -> None:
        self._thread = None
        while self._held:
            queue, pieces = self._held.popitem()
            queue.write(b"".join(pieces))

    def write(self, queue: OutputQueue, data: bytes) -> None:
        """Pass bytes to the queue, or hold them if this thread is in the block."""
        if self._thread == threading.get_ident():
            self._held.setdefault(queue, []).append(data)
        else:
            queue.write(data)


BATCH = _Batch()
"""For the reactor's thread alone. It has no effect before `install`."""


class _Raw(RawIOBase):
    """A descriptor as a file, whose bytes go into a queue."""

    mode = "wb"

    def __init__(self, descriptor: int, queue: OutputQueue) -> None:
        self._descriptor = descriptor
        self._queue = queue
        self.name = "<stdout>" if descriptor == 1 else "<stderr>"

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if data := bytes(data):
            BATCH.write(self._queue, data)
        return len(data)


def install() -> None:
    """Replace `sys.stdout` and `sys.stderr`. If both lead to one file, they keep their order."""
    out = OutputQueue(1)
    err = out if os.path.sameopenfile(1, 2) else OutputQueue(2)
    _queues.update({1: out, 2: err})
    _streams[:] = (
        TextIOWrapper(raw, encoding="utf-8", errors="backslashreplace", write_through=True)
        for raw in (_Raw(1, out), _Raw(2, err))
    )
    for stream in _streams:
        stream.mode = "w"  # type: ignore[misc]
    sys.stdout, sys.stderr = _streams
    atexit.register(finish)
    for queue in _queues.values():
        os.register_at_fork(after_in_child=queue.do_without_thread)


def divert(writer_for: Callable[[int], Callable[[bytes], object]]) -> None:
    """After `install`, replace each queue with its descriptor's writer. A fork writes by itself."""
    # A plugin's own process calls this, to hand its output to the daemon if nobody reads it. The
    # daemon then calls `take_over`.
    for queue in set(_queues.values()):
        queue.write = writer_for(queue._descriptor)


def take_over(descriptor: int, data: bytes, *, only_if_behind: bool) -> bool:
    """Write another process's output as if this one had printed it, and return whether it did.

    With `only_if_behind`, the output is declined unless earlier bytes still wait in the queue.
    """
    queue = _queues.get(descriptor)
    if only_if_behind and (queue is None or queue._is_empty()):
        return False
    if queue is None:
        OutputQueue(descriptor)._write_now(data)
    else:
        queue.write(data)
    return True


def is_half_full(descriptor: int) -> bool:
    """Return whether this descriptor's queue has used half of its room."""
    queue = _queues.get(descriptor)
    return queue is not None and queue._size >= QUEUE_MAX // 2


def report_to(losses: LossListeners) -> None:
    """Report the lines that stdout and stderr drop from now on."""
    for queue in _queues.values():
        queue.losses = losses


def finish() -> None:
    """Wait briefly for the last lines. Python's exit calls this, but `os._exit` does not."""
    for queue in _queues.values():
        queue.finish()
