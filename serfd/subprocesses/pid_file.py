"""Remembers a running program beyond the end of the daemon, so that it is not started twice.

The file has one line: the format's version, the process id, the time after which the program is
overdue, and the boot id and start time, which tell the process from a later one with its id.
"""

import errno
import logging
import math
import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_log = logging.getLogger(__name__)


class _Program(NamedTuple):
    pid: int
    deadline: float
    """On the monotonic clock."""
    started_at: float
    """Seconds since the machine's boot."""


def remember(file: str, pid: int, timeout: float | None) -> None:
    """Write the file for a program that has just started."""
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    try:
        Path(file).write_text(f"1 {pid} {deadline} {_birth(pid)}")
    except OSError as error:
        _log.warning("cannot write %s, so its program may run twice: %s", file, error.strerror)


def check_ended(file: str, kill_after: float) -> None:
    """Raise BlockingIOError if the program still runs; signal its group if it is overdue."""
    if (program := _running(file)) is None:
        return
    pid, overdue = program.pid, time.monotonic() - program.deadline
    why = f"it is still running, as process {pid}"
    if overdue > 0:
        with suppress(OSError):
            os.killpg(pid, signal.SIGKILL if overdue > kill_after else signal.SIGTERM)
            why += ", which is ended now because of its timeout"
    raise BlockingIOError(errno.EAGAIN, why)


def running_for(file: str) -> float | None:
    """Return the seconds since the program started; None unless it is known to be running."""
    try:
        program = _running(file)
    except OSError:  # the next attempt to start it reports the cause
        return None
    return None if program is None else time.clock_gettime(time.CLOCK_BOOTTIME) - program.started_at


def boot_id() -> str:
    """Return what identifies this boot of the machine; nothing if a sandbox hides it."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def _running(file: str) -> _Program | None:
    try:
        _, pid, deadline, birth = Path(file).read_text().split()
        ticks = int(birth.rpartition("/")[2])
        program = _Program(int(pid), float(deadline), ticks / os.sysconf("SC_CLK_TCK"))
    except (FileNotFoundError, ValueError):  # ValueError: it had ended, or the power failed
        return None
    return program if _birth(program.pid) == birth else None


def _birth(pid: int) -> str:
    """Return what identifies a running process; nothing if it has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return ""
    return "" if fields[0] == b"Z" else f"{boot_id()}/{int(fields[19])}"
