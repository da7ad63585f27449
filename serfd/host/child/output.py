"""The stdout and stderr of a plugin's own process, which it shares with the daemon.

The process writes by itself, at the reader's pace. Only while nobody reads does its output wait in
the daemon's queue. A queue in this process would lose the last lines at a crash.
"""

import os
import select
import stat
from collections.abc import Callable

READER_WAIT = 0.5
"""Seconds for which `print` waits for a reader that takes nothing."""

_MESSAGE_SIZE = 1 << 16
"""Bytes of output in one message to the daemon."""


class ChildOutput:
    """Writes to one descriptor. It has no lock, so threads and signal handlers may all use it."""

    def __init__(self, descriptor: int, to_daemon: Callable[..., bool]) -> None:
        """`to_daemon` calls `queued_output.take_over` in the daemon."""
        self._descriptor = descriptor
        self._to_daemon = to_daemon
        self._is_behind = False
        """Whether earlier output may still wait in the daemon, and must not be overtaken."""

    def write(self, data: bytes) -> None:
        """Write or hand over all bytes. A full disk or a closed pipe drops them, with no error."""
        rest = memoryview(data)
        try:
            while rest:
                count = self._hand_over(rest, only_if_behind=True) if self._is_behind else 0
                rest = rest[count or self._write_some(rest) :]
        except OSError:
            return

    def _write_some(self, data: memoryview) -> int:
        if stat.S_ISREG(os.fstat(self._descriptor).st_mode):  # `dup2` may change that at any time
            return os.write(self._descriptor, data)
        has_room = True
        while True:
            try:
                return _write_at_once(self._descriptor, data)
            except BlockingIOError:
                if not has_room:
                    return self._hand_over(data, only_if_behind=False)
            # An attempt follows in any case: a socket reports room only when it is nearly empty.
            has_room = _has_room(self._descriptor, READER_WAIT)

    def _hand_over(self, data: memoryview, *, only_if_behind: bool) -> int:
        piece = bytes(data[:_MESSAGE_SIZE])
        is_taken = self._to_daemon(self._descriptor, piece, only_if_behind=only_if_behind)
        self._is_behind = is_taken
        return len(piece) if is_taken else 0


def _write_at_once(descriptor: int, data: memoryview) -> int:
    """Return how many bytes were written. Raises BlockingIOError if there is no room.

    The descriptor itself must stay blocking, because other processes share that flag.
    """
    try:
        return os.pwritev(descriptor, [data], -1, os.RWF_NOWAIT)
    except BlockingIOError:
        raise
    except (OSError, NotImplementedError, AttributeError):  # a terminal, a FIFO, an older system
        flags = os.O_WRONLY | os.O_APPEND | os.O_NONBLOCK | os.O_NOCTTY
    try:
        own = os.open(f"/proc/self/fd/{descriptor}", flags)
    except OSError:  # It belongs to another user. This blocks if another writer takes the room.
        if _has_room(descriptor, 0):
            return os.write(descriptor, data[: select.PIPE_BUF])
        raise BlockingIOError from None
    try:
        return os.write(own, data)
    finally:
        os.close(own)


def _has_room(descriptor: int, seconds: float) -> bool:
    return bool(select.select([], [descriptor], [], seconds)[1])
