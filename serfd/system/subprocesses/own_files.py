"""Marks the sockets and pipes that no process forked by a plugin may keep; see `forks`."""

import fcntl
import signal
from contextlib import suppress

_MARK = signal.SIGRTMAX
"""serfd's files have this as their signal for `O_ASYNC`, which none of them uses. Unlike an entry
in a table, the mark follows a file through `dup` and to another process, and ends with it."""


def keep_from_forks(descriptor: int) -> None:
    """Let no forked process have this file, even while the reactor does not serve it."""
    with suppress(OSError):  # some sandboxes do not offer this
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, _MARK)


def is_kept_from_forks(descriptor: int) -> bool:
    """Whether a file has that mark."""
    with suppress(OSError):
        return fcntl.fcntl(descriptor, fcntl.F_GETSIG) == _MARK
    return False
