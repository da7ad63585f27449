"""`Relay`: copies a program's output to the pipes that the daemon has lent.

The daemon's user can close such a pipe, or hold its lock in the kernel, so that a write or the last
`close` hangs in spite of SIGKILL. So the program gets pipes of its own, and only a separate process
writes to the lent ones. The launcher keeps those open until it exits.
"""

import _socket as socket
import fcntl
import os
import select
from collections.abc import Sequence
from contextlib import suppress

_COPY_THEN_DISCARD = "exec 2>/dev/null; cat; exec cat >/dev/null"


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
    """Copy from each source to its lent pipe, until the launcher flushes or dies."""
    while routes and control not in _ready([control, *routes], timeout=None):
        _copy(routes)
    _copy(routes)
    # A daemon that the program has left behind may print for months, and `cat` needs less memory.
    for source, lent in routes.items():
        if _ready([source], timeout=0).get(source) != select.POLLHUP:
            streams = [(os.POSIX_SPAWN_DUP2, source, 0), (os.POSIX_SPAWN_DUP2, lent, 1)]
            argv = ["sh", "-c", _COPY_THEN_DISCARD]
            os.posix_spawn("/bin/sh", argv, {"PATH": os.defpath}, file_actions=streams)


def _copy(routes: dict[int, int]) -> None:
    """Pass on all that the sources hold now, and remove those that have ended."""
    for source in _ready(list(routes), timeout=0):
        unwritten = os.read(source, fcntl.fcntl(source, fcntl.F_GETPIPE_SZ))
        if not unwritten:
            del routes[source]
        with suppress(OSError):  # the reader has gone
            while unwritten:
                unwritten = unwritten[os.write(routes[source], unwritten) :]


def _ready(files: Sequence[int], *, timeout: int | None) -> dict[int, int]:
    """Return the events of each file that can be read."""
    poll = select.poll()
    for file in files:
        poll.register(file, select.POLLIN)
    return dict(poll.poll(timeout))
