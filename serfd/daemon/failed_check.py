"""Tells the running daemon that `serfd --check` has refused a reload for systemd.

The unit checks the configuration before it sends SIGHUP, and systemd skips the signal if the check
fails. So a failing check leaves its reason in the unit's runtime directory, and sends the signal
itself. The daemon then refuses that reload for the same reason, without reading the configuration:
the check also covers settings that only a start applies, and a refused reload must change nothing.
"""

import os
import signal
from contextlib import suppress
from pathlib import Path

from serfd.errors import ConfigError

_FILE = "refused-reload"


def tell_daemon(why: str) -> None:
    """Make the daemon refuse a reload, if this process is a command of that daemon's unit."""
    pid, path = os.environ.get("MAINPID", ""), _path()
    if not pid.isdecimal() or path is None:
        return
    # The daemon may have ended meanwhile. The check fails with its own error in any case.
    with suppress(OSError):
        # Another service's unit may run the check too, and its process must not get the signal.
        if Path("/proc", pid, "comm").read_bytes() in (b"serfd\n", b"serf\n"):
            path.write_text(why, encoding="utf-8", errors="backslashreplace")
            os.kill(int(pid), signal.SIGHUP)


def raise_if_told() -> None:
    """Raise ConfigError with the reason that `tell_daemon` has left, once."""
    if (path := _path()) is not None:
        with suppress(OSError):  # usually there is no such file
            why = path.read_text(encoding="utf-8", errors="replace")
            path.unlink()
            raise ConfigError(why)


def _path() -> Path | None:
    # systemd may name several directories. They are in memory, so no access waits for a disk.
    folder = os.environ.get("RUNTIME_DIRECTORY", "").partition(":")[0]
    return Path(folder, _FILE) if folder else None
