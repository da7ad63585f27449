"""Remembers a running program beyond the end of the daemon, so that it is not started twice.

The file has one line: the format's version, the process id, the time after which the program is
overdue, and the boot id and start time, which tell the process from a later one with its id.
A fifth word may say what the program runs for. A later release may add more.
"""

import errno
import logging
import math
import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from serfd.system.subprocesses import parent_program
from serfd.system.subprocesses.proc_stat import PARENT, START_TIME, STATE, stat_fields

_log = logging.getLogger("serfd.subprocesses.pid_file")


class Program(NamedTuple):
    """What a pid file says."""

    pid: int
    deadline: float
    """When its timeout is over, in monotonic seconds; infinite if it has none."""
    birth: str
    """`BOOT_ID/START_TICKS` of the process; empty if it had ended before anybody looked."""

    @classmethod
    def started(cls, pid: int, timeout: float | None) -> Program:
        """Return a program that has just started."""
        return cls(pid, deadline_after(timeout), _birth(pid))

    @property
    def is_running(self) -> bool:
        """Whether the process with this id is still the program."""
        return bool(self.birth) and _birth(self.pid) == self.birth

    @property
    def age(self) -> float:
        """Seconds since the start of a running program."""
        ticks = int(self.birth.rpartition("/")[2])
        return time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")

    def end(self) -> bool:
        """Send SIGTERM to its group; return whether that was possible."""
        return self._signal(signal.SIGTERM)

    def kill(self) -> bool:
        """Send SIGKILL to its group; return whether that was possible."""
        return self._signal(signal.SIGKILL)

    def _signal(self, number: int) -> bool:
        if not self.is_running:
            return False
        with suppress(OSError):
            parent = int(stat_fields(self.pid)[PARENT])
            if _is_script_parent(parent):  # or it would store the status that the signal causes
                os.kill(parent, parent_program.OVERDUE)
        try:
            os.killpg(self.pid, number)
        except OSError:
            return False
        return True


class PidFiles:
    """Reads and writes pid files on disk, at each call and without a cache."""

    def __init__(self) -> None:
        self._reserved: set[str] = set()

    def reserve(self, file: str) -> Callable[[], None]:
        """Let a file's program count as running before its id is known; return what ends that."""
        self._reserved.add(file)
        return partial(self._reserved.discard, file)

    def remember(self, file: str, pid: int, timeout: float | None) -> None:
        """Note a program that has just started."""
        write(Path(file), Program.started(pid, timeout))

    def template(self, file: str, deadline: float) -> str:
        """Return the line for the script parent to write, with `%d` for the id and the ticks."""
        return _line("%d", deadline, f"{boot_id()}/%d", self.purpose_of(file).replace("%", "%%"))

    def purpose_of(self, file: str) -> str:
        """Return the fifth word for the file's next program, if there is one."""
        return ""

    def note_written(self, file: str, program: Program) -> None:
        """Note a program that has just started, and whose file the script parent writes."""

    def last(self, file: str) -> Program | None:
        """Return the last program that was started with a file. Raises OSError."""
        try:
            _, pid, deadline, birth, *_ = Path(file).read_text().split()
            return Program(int(pid), float(deadline), birth)
        except FileNotFoundError, ValueError:  # ValueError: it had ended, or the power failed
            return None

    def check_ended(self, file: str, kill_after: float) -> None:
        """Raise BlockingIOError if the program still runs; signal its group if it is overdue.

        A file that cannot be read counts as missing. Otherwise a member whose state directory
        belongs to another user would hold leases, and could neither start nor stop anything.
        """
        if file in self._reserved:
            raise BlockingIOError(errno.EAGAIN, "it is still running")
        try:
            program = self.last(file)
        except OSError as error:
            _log.warning("cannot read %s, so its program may run twice: %s", file, error.strerror)
            return
        if program is None or not program.is_running:
            return
        overdue = time.monotonic() - program.deadline
        why = f"it is still running, as process {program.pid}"
        if overdue > 0 and (program.kill() if overdue > kill_after else program.end()):
            why += ", which is ended now because of its timeout"
        raise BlockingIOError(errno.EAGAIN, why)

    def running_for(self, file: str) -> float | None:
        """Return the seconds since the program started; None unless it is known to be running."""
        try:
            program = self.last(file)
        except OSError:  # the next attempt to start it reports the cause
            return None
        return program.age if program is not None and program.is_running else None


def write(file: Path, program: Program, purpose: str = "") -> None:
    """Write a pid file, or log why that has failed."""
    line = _line(str(program.pid), program.deadline, program.birth, purpose)
    try:
        # Not `write_text`: ext4 flushes a file that was emptied and written again.
        with open(os.open(file, os.O_WRONLY | os.O_CREAT, 0o666), "wb", buffering=0) as opened:
            opened.truncate(opened.write(line.encode()))
    except OSError as error:
        _log.warning("cannot write %s, so its program may run twice: %s", file, error.strerror)


def _line(pid: str, deadline: float, birth: str, purpose: str) -> str:
    return f"1 {pid} {deadline} {birth} {purpose}".rstrip()


def deadline_after(timeout: float | None) -> float:
    """Return the `deadline` of a program that starts now."""
    return math.inf if timeout is None else time.monotonic() + timeout


def birth_at(ticks: int) -> str:
    """Return the `birth` of a process that has started this long after the boot."""
    return f"{boot_id()}/{ticks}"


@cache
def boot_id() -> str:
    """Return the kernel's boot id; nothing if a sandbox hides it.

    Process ids and the monotonic clock hold for as long as it does. It outlasts a soft reboot, so
    whatever a reboot should end goes by `RunningNode.boot_id` instead.
    """
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def _birth(pid: int) -> str:
    """Return what identifies a running process; nothing if it has ended."""
    try:
        fields = stat_fields(pid)
    except OSError:
        return ""
    # The script parent reaps a script as soon as it has stored the status.
    if fields[STATE] == b"Z" and not _is_script_parent(int(fields[PARENT])):
        return ""
    return birth_at(int(fields[START_TIME]))


def _is_script_parent(pid: int) -> bool:
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[:-1]
    except OSError:
        return False
    argv = tuple(map(os.fsdecode, words))
    return argv in (parent_program.ARGV, parent_program.ARGV_WITHOUT_DIRECTORY)
