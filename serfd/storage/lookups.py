"""`Lookups`: reads files that may be on any disk, such as programs, in a thread."""

import errno
from collections.abc import Callable
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.bounded import BoundedMap
from serfd.storage.disk_deadline import DiskDeadline
from serfd.storage.writer import InThread, eagerly

T = TypeVar("T")

PATHS_MAX = 1024
"""Paths with a deadline of their own. One more displaces the path that was used longest ago."""


class Lookups:
    """Gives each path its own `DiskDeadline`, so that a disk that hangs fails only its paths."""

    def __init__(self, in_thread: InThread, clock: Any) -> None:
        self._in_thread, self._clock = eagerly(in_thread), clock
        self._deadlines: BoundedMap[str, DiskDeadline] = BoundedMap(PATHS_MAX)

    def run(self, path: str, look: Callable[[], T]) -> "Deferred[T]":
        """Call `look` in a thread, and return its result; at once if the disk answers quickly.

        Fails with an OSError that names `path` if its disk hangs.
        """

        def name_the_path(failure: Failure) -> T:
            failure.trap(TimeoutError)
            raise OSError(errno.EIO, failure.getErrorMessage(), path)

        deadline = self._deadlines.get(path) or DiskDeadline(self._clock)
        self._deadlines.renew(path, deadline)
        return deadline.run(self._in_thread, look).addErrback(name_the_path)
