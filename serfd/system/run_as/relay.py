"""`Relay`: copies a program's output to the pipes that the daemon has lent.

The daemon's user can close such a pipe, or hold its lock in the kernel, so that a write or the last
`close` hangs in spite of SIGKILL. So the program gets pipes of its own, and only a separate process
writes to the lent ones. The launcher keeps those open, and outlives that process, so that the limit
on launchers counts whatever the daemon's user holds up.
"""

import _socket as socket
import fcntl
import os
import select
import time
from collections.abc import Sequence
from contextlib import suppress

LINGER = 5.0
"""Seconds after the program's end for which the output of what it has left behind is passed on.
That may be the program's own last words, as with `exec > >(tee log)`."""


class Relay:
    """Start it before the launcher adopts orphans, so that it is none of the descendants."""

    def __init__(self, lent: Sequence[int]) -> None:
        """Raises OSError."""
        # If one pipe is lent for both streams, one pipe keeps their order.
        inodes = [os.fstat(pipe).st_ino for pipe in lent]
        own = {inode: os.pipe() for inode in set(inodes)}
        self.outputs = [own[inode][1] for inode in inodes]
        """For the program's stdout and stderr."""
        for output in self.outputs:
            os.fchmod(output, 0o666)  # or `echo >/dev/stderr` would fail for other users than root
        routes = {own[inode][0]: pipe for inode, pipe in zip(inodes, lent, strict=True)}
        self._control, theirs = socket.socketpair()
        _start(routes, theirs.fileno())
        theirs.close()
        for source in routes:
            os.close(source)

    def flush(self) -> None:
        """Wait until all that has been printed so far is passed on, or its reader has gone."""
        for output in set(self.outputs):  # or the relay would take the launcher for a daemon
            os.close(output)
        self._control.shutdown(socket.SHUT_WR)
        self._control.recv(1)

    def wait(self) -> None:
        """After `flush`, wait until the relay has ended."""
        self._control.recv(1)

    def stop_waiting(self) -> None:
        """Let `flush` and `wait` return at once, even if they have begun. The relay goes on."""
        self._control.shutdown(socket.SHUT_RD)


def _start(routes: dict[int, int], control: int) -> None:
    """Run the relay in a grandchild, whose parent ends at once."""
    child = os.fork()
    if child == 0:
        status = 1
        try:
            os.setsid()
            _close_all_but({0, 1, 2, control, *routes, *routes.values()})
            if os.fork() == 0:
                _relay(routes, control)
            status = 0
        finally:
            os._exit(status)
    if os.waitpid(child, 0)[1]:
        raise OSError("cannot start a process for the program's output")


def _close_all_but(kept: set[int]) -> None:
    for file in set(map(int, os.listdir("/proc/self/fd"))) - kept:
        with suppress(OSError):  # that of the listing
            os.close(file)


def _relay(routes: dict[int, int], control: int) -> None:
    """Copy from each source to its lent pipe, until `LINGER` after the launcher flushes or dies."""
    for lent in routes.values():
        os.set_blocking(lent, True)  # or a full pipe would lose output
    while routes and control not in _ready([control, *routes], seconds=None):
        _copy(routes)
    _copy(routes)
    with suppress(OSError):  # the launcher no longer waits
        os.write(control, b".")
    deadline = time.monotonic() + LINGER
    while routes and (left := deadline - time.monotonic()) > 0:
        _ready(list(routes), seconds=left)
        _copy(routes)
    _close_all_but({0, 1, 2, control, *routes})
    for source in routes:
        _discard(source)


def _discard(source: int) -> None:
    """Leave a pipe to `cat`, which needs less memory: a program's daemon may print for months."""
    streams = [(os.POSIX_SPAWN_DUP2, source, 0)]
    argv = ["sh", "-c", "exec cat >/dev/null 2>&1"]
    os.posix_spawn("/bin/sh", argv, {"PATH": os.defpath}, file_actions=streams)


def _copy(routes: dict[int, int]) -> None:
    """Pass on all that the sources hold now, and remove those that have ended."""
    for source in _ready(list(routes), seconds=0):
        unwritten = os.read(source, fcntl.fcntl(source, fcntl.F_GETPIPE_SZ))
        if not unwritten:
            del routes[source]
        with suppress(OSError):  # the reader has gone
            while unwritten:
                unwritten = unwritten[os.write(routes[source], unwritten) :]


def _ready(files: Sequence[int], *, seconds: float | None) -> dict[int, int]:
    """Return the events of each file that can be read."""
    poll = select.poll()
    for file in files:
        poll.register(file, select.POLLIN)
    return dict(poll.poll(None if seconds is None else 1000 * seconds))
