"""Tells the running daemon that `serfd --check` has failed, so that systemd has given up a reload.

The unit checks the configuration before it sends SIGHUP, and systemd skips the signal if the check
fails. So a failing check leaves its reason in the unit's runtime directory, and sends the signal
itself. The daemon then refuses that reload for the same reason, without reading the configuration:
the check also covers settings that only a start applies, and a refused reload must change nothing.

A check that crashes, or that systemd kills after its timeout, can tell nothing. So the check has a
child process, which does nothing but wait for its end, and tells the daemon in its place.
"""

import atexit
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from serfd.base.errors import ConfigError, DropInsRefused, SerfdError

_FILE = "refused-reload"
_UPGRADE_FILE = "refused-upgrade"
"""The Debian package's rule for needrestart names it too."""
_NO_VERDICT = "serfd --check has crashed or timed out; the unit's journal has the details"

_dismissals: list[Callable[[], object]] = []
"""The functions that tell the watching child to end silently. After a check that lets the reload go
on, they are called only when the process exits."""


class FailedCheck(ConfigError):
    """In the daemon: another process has checked the configuration, and has refused it."""


def run(check: Callable[[], int]) -> int:
    """Return the exit status from `check`. If it raises or never ends, the unit's daemon is told.

    Call this before the process has a second thread.
    """
    dismiss = _watch_this_process()
    # Only at the exit: a thread that a plugin has started can still crash the process.
    atexit.register(confirm_verdict)
    try:
        status = check()
    except DropInsRefused:  # the reload goes on without these files
        _dismissals.append(dismiss)
        raise
    except SerfdError as error:
        tell_daemon(str(error))
        dismiss()
        raise
    _dismissals.append(dismiss)
    return status


def confirm_verdict() -> None:
    """Tell a check's child that the process ends in good order. `os._exit` does not call this."""
    while _dismissals:
        _dismissals.pop()()


def tell_daemon(why: str) -> None:
    """Make the daemon refuse a reload, if this process is a command of that daemon's unit."""
    pid = daemon_pid()
    if pid is None:
        return
    path = runtime_file(_FILE)
    if path is not None:
        # The daemon may have ended meanwhile. The check fails with its own error in any case.
        with suppress(OSError):
            path.write_text(why, encoding="utf-8", errors="backslashreplace")
            os.kill(pid, signal.SIGHUP)


def refuse_upgrade(why: str) -> None:
    """Do as `tell_daemon` does, and mark the daemon as one that the package could not restart."""
    path = runtime_file(_UPGRADE_FILE)
    if path is not None:
        with suppress(OSError):
            path.write_bytes(b"")
    tell_daemon(why)


def is_upgrade_refused() -> bool:
    """Whether `refuse_upgrade` has marked this daemon. The unit deletes the mark when it ends."""
    path = runtime_file(_UPGRADE_FILE)
    return path is not None and os.path.exists(path)


def raise_if_told() -> None:
    """Raise FailedCheck with the reason that `tell_daemon` has left, once."""
    path = runtime_file(_FILE)
    if path is not None:
        with suppress(OSError):  # usually there is no such file
            why = path.read_text(encoding="utf-8", errors="replace")
            path.unlink()
            raise FailedCheck(why)


def daemon_pid() -> int | None:
    """Return the id of the main process of this process's unit, if that is a serfd."""
    pid = os.environ.get("MAINPID", "")
    with suppress(OSError):
        # Another service's unit may run the check too, and its process must not get the signal.
        if pid.isdecimal() and Path("/proc", pid, "comm").read_bytes() in (b"serfd\n", b"serf\n"):
            return int(pid)
    return None


def runtime_file(name: str) -> Path | None:
    """Return the path of a file in the runtime directory of this process's unit, if it has one."""
    # systemd may name several directories. They are in memory, so no access waits for a disk.
    folder = os.environ.get("RUNTIME_DIRECTORY", "").partition(":")[0]
    return Path(folder, name) if folder else None


def _watch_this_process() -> Callable[[], object]:
    """Start a child that tells the daemon if this process ends before it has called the result."""
    if daemon_pid() is not None:
        with suppress(OSError):  # if the system allows no more processes, the check runs unwatched
            reading, writing = os.pipe()
            if os.fork() == 0:
                try:
                    os.close(writing)
                    if not os.read(reading, 1):
                        tell_daemon(_NO_VERDICT)
                finally:
                    os._exit(0)
            # This process keeps `reading` open, so that the write cannot fail.
            return lambda: os.write(writing, b".")
    return lambda: None
