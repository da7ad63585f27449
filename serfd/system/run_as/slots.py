"""Limits the runs of one handler or job, across all launchers.

Each slot is the lock on one byte of an empty file. So the file never grows, and a slot is free as
soon as its launcher has ended, in whatever way.
"""

import fcntl
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from serfd.base.digests import sha256
from serfd.system.run_as.refusal import Refusal

WAIT_MAX = 2.0
"""Seconds to wait for a slot. The daemon takes a program for ended when it has killed the stand-in,
which is a moment before that program's launcher ends."""

_POLL_INTERVAL = 0.02
_OFFSET_BYTES = 7


@contextmanager
def slot(lock_file: str, queues: Sequence[Sequence[str]], count: int) -> Iterator[None]:
    """Hold one slot of some queues, each of which has `count`. Raises Refusal and OSError."""
    offsets = [_first_offset(queue) + number for queue in queues for number in range(count)]
    deadline = time.monotonic() + WAIT_MAX
    file = os.open(lock_file, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        while not any(_take(file, offset) for offset in offsets):
            if time.monotonic() > deadline:
                runs = "it is" if count == 1 else f"{count} runs, all that concurrency allows, are"
                raise Refusal(f"{runs} still running")
            time.sleep(_POLL_INTERVAL)  # noqa: TID251 - the launcher has no reactor
        yield
    finally:
        os.close(file)


def _first_offset(queue: Sequence[str]) -> int:
    return int.from_bytes(sha256(ascii(list(queue)).encode()).digest()[:_OFFSET_BYTES])


def _take(file: int, offset: int) -> bool:
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
    except BlockingIOError, PermissionError:
        return False
    return True
