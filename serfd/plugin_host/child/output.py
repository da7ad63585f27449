"""The stdout and stderr of a plugin's own process, which it shares with the daemon.

The process writes by itself, at the pace of the streams' reader, such as journald. Only while
nobody reads does it hand its output over to a queue in the daemon. A queue in this process would
lose the last lines at a crash.
"""

import os
import select
import stat
import time
from dataclasses import dataclass
from typing import Protocol

from serfd.config.outside_secrets import output_without_secrets

READER_WAIT = 0.5
"""Seconds for which `print` waits for a reader that takes nothing."""
QUEUE_WAIT_MAX = 10.0
"""Seconds for which `print` waits in all while the daemon's queue is half full. They do not count
as blocking."""

_MESSAGE_SIZE = 1 << 16
"""Bytes of output in one message to the daemon, and between two looks at the daemon's queue."""
_LOOK_INTERVAL = 0.05
"""Seconds between two looks at a queue that is half full."""
_WAIT_RATIO = 3
"""A hook's timeout is at least this many times `queue_wait`. So is the rest that `print` needs
before it waits that long again."""


class _Daemon(Protocol):
    # `print` offers output to the daemon's queue, and returns whether that took it. With
    # `only_if_behind`, the queue declines unless earlier output still waits in it.
    # `may_wait_for_queue` reports the seconds just waited, and returns whether the queue is still
    # half full and the daemon allows more waiting.
    def print(self, descriptor: int, data: bytes, *, only_if_behind: bool) -> bool: ...
    def may_wait_for_queue(self, descriptor: int, waited: float) -> bool: ...


@dataclass(eq=False, repr=False)
class ChildOutput:
    """Writes to one descriptor. It has no lock, so threads and signal handlers may all use it."""

    queue_wait = READER_WAIT
    """Seconds for which this process waits for a queue that is half full."""

    _descriptor: int
    _daemon: _Daemon

    def __post_init__(self) -> None:
        """Note where stdout and stderr lead, before the plugin can redirect them."""
        self._daemon_descriptors = {_identity(os.fstat(stream)): stream for stream in (2, 1)}
        """The daemon's descriptor for each file that this process shares with it."""
        self._is_behind = False
        """Whether earlier output may still wait in the daemon, and must not be overtaken."""
        self._bytes_since_queue_check = 0
        self._waited_since_rest = 0.0
        self._last_wait_ended_at = 0.0

    @classmethod
    def stay_within(cls, hook_timeout: float) -> None:
        """Wait so briefly that a coroutine which prints to both streams has time left."""
        cls.queue_wait = min(hook_timeout / _WAIT_RATIO, QUEUE_WAIT_MAX)

    def write(self, data: bytes) -> None:
        """Write or hand over all bytes. A full disk or a closed pipe drops them, with no error."""
        try:
            rest = memoryview(self._without_secrets(data))
            while rest:
                rest = rest[self._write_some(rest) :]
        except OSError:
            return

    def _without_secrets(self, data: bytes) -> bytes:
        """Hide the secrets, unless the plugin has redirected the descriptor away from the log."""
        shown = output_without_secrets(data)
        if shown == data:
            return data
        leads_to_log = _identity(os.fstat(self._descriptor)) in self._daemon_descriptors
        return shown if leads_to_log else data

    def _write_some(self, data: memoryview) -> int:
        """Write directly, or hand over if the reader has stalled; return the bytes done."""
        file = os.fstat(self._descriptor)  # `dup2` may change that at any time
        shared = self._daemon_descriptors.get(_identity(file))
        # The plugin has redirected the descriptor, or it leads to a file: nothing is handed over.
        if shared is None or stat.S_ISREG(file.st_mode):
            try:
                return os.write(self._descriptor, data)
            except BlockingIOError:  # the plugin's own descriptor, such as a socket with a timeout
                _has_room(self._descriptor, READER_WAIT)
                return 0
        if self._is_behind:
            count = self._hand_over(shared, data, only_if_behind=True)
            if count:
                return count
        has_room = True
        while True:
            try:
                return _write_at_once(self._descriptor, data)
            except BlockingIOError:
                if not has_room:
                    return self._hand_over(shared, data, only_if_behind=False)
            # An attempt follows in any case: a socket reports room only when it is nearly empty.
            has_room = _has_room(self._descriptor, READER_WAIT)

    def _hand_over(self, shared: int, data: memoryview, *, only_if_behind: bool) -> int:
        """Offer a piece to the daemon's queue; return its size, or 0 if it was not taken."""
        piece = bytes(data[:_MESSAGE_SIZE])
        is_taken = self._daemon.print(shared, piece, only_if_behind=only_if_behind)
        self._is_behind = is_taken
        if not is_taken:
            return 0
        # A plugin that prints little never waits for a queue that others have filled.
        self._bytes_since_queue_check += len(piece)
        if self._bytes_since_queue_check >= _MESSAGE_SIZE:
            self._bytes_since_queue_check = 0
            self._wait_for_queue(shared)
        return len(piece)

    def _wait_for_queue(self, shared: int) -> None:
        """Give a reader that has only paused the time to return, before the queue drops lines."""
        waited = 0.0
        while self._daemon.may_wait_for_queue(shared, waited):
            if self._waited_since_rest >= self.queue_wait:
                return
            began = time.monotonic()
            time.sleep(_LOOK_INTERVAL)  # noqa: TID251 - `print` blocks, as it does in any program
            self._last_wait_ended_at = time.monotonic()
            waited = self._last_wait_ended_at - began
            self._waited_since_rest += waited
        # The time for waiting is renewed only after a long pause without waits. A reader that stays
        # slow makes room again and again, and would otherwise hold the plugin up for ever.
        if time.monotonic() >= self._last_wait_ended_at + _WAIT_RATIO * self.queue_wait:
            self._waited_since_rest = 0.0


def _identity(file: os.stat_result) -> tuple[int, int]:
    return file.st_dev, file.st_ino


def _write_at_once(descriptor: int, data: memoryview) -> int:
    """Return how many bytes were written. Raises BlockingIOError if there is no room.

    The descriptor itself must stay blocking, because other processes share that flag.
    """
    try:
        return os.pwritev(descriptor, [data], -1, os.RWF_NOWAIT)
    except BlockingIOError:
        raise
    except OSError, NotImplementedError, AttributeError:  # a terminal, a FIFO, an older system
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
