"""`Program`: runs an `Order` as cron would, and ends it when it is due.

The program leads a session of its own. The launcher reaps it only after the last signal, so until
then no other process can get the id of its group.
"""

import _socket as socket
import fcntl
import os
import select
import signal
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import NoReturn

from serfd.system.run_as.orders import Order
from serfd.system.run_as.paths import PATH
from serfd.system.run_as.stand_in import REFUSED
from serfd.system.subprocesses.proc_stat import GROUP, STATE, stat_fields

KILL_AFTER = 5.0
"""Seconds from SIGTERM to SIGKILL, as for the daemon's own programs."""

_GROUP_POLL_INTERVAL = 0.1
_WAIT_MAX = 3600.0
"""Seconds; a longer wait could overflow the argument of `poll`."""
_READ_SIZE = 4096


class Program:
    """One run, from its start to its status."""

    def __init__(self, order: Order, link: socket.socket) -> None:
        self._order = order
        self._link = link
        self._pid = 0
        self._terminate_at = inf
        self._kill_at = inf
        self._was_signalled = False
        self._is_cut_off = False
        """Whether the launcher has ended the program without the stand-in's request."""
        self._poll = select.poll()
        self._poll.register(link, select.POLLIN)
        self._unwritten = memoryview(order.stdin or b"")
        self._input = -1
        """Our end of the program's input, until all is written."""

    @property
    def is_called_off(self) -> bool:
        """Whether the stand-in has ended, or asked for the end, before the start."""
        return bool(self._poll.poll(0))

    def start(self, outputs: Sequence[int]) -> int:
        """Return the process id. Raises OSError."""
        user = self._order.user
        groups = os.getgrouplist(user.pw_name, user.pw_gid)
        self._signals, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._poll.register(self._signals, select.POLLIN)
        signal.set_wakeup_fd(wake)
        for number in signal.SIGCHLD, signal.SIGTERM:
            signal.signal(number, lambda *_: None)
        stdin = self._open_input()
        self._lifeline = os.pipe()
        has_begun, begins = os.pipe()
        self._pid = os.fork()
        if self._pid == 0:
            self._become_program([stdin, *outputs], groups)
        for file in stdin, begins, *outputs:
            os.close(file)
        os.read(has_begun, 1)  # from now on, the group exists
        if self._order.timeout:
            self._terminate_at = time.monotonic() + self._order.timeout
        return self._pid

    def wait(self) -> int:
        """Return the exit status, or minus the signal. After a signal, outwait the whole group."""
        while not self._has_exited():
            self._serve(_WAIT_MAX)
        self._terminate_at = inf
        while self._was_signalled and _group_lives(self._pid):
            self._serve(_GROUP_POLL_INTERVAL)
        for end in self._lifeline:  # what it has left in the background goes on
            fcntl.fcntl(end, fcntl.F_SETFL, 0)
        status = os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])
        # A program that tidies up may well exit with 0, and no daemon may know that it was ended.
        return -signal.SIGTERM if self._is_cut_off and status >= 0 else status

    def _open_input(self) -> int:
        """Return the program's end of its input."""
        if self._order.stdin is None:
            return os.open(os.devnull, os.O_RDONLY)
        theirs, self._input = os.pipe()
        os.fchown(theirs, self._order.user.pw_uid, -1)  # so that it may open /dev/stdin
        os.set_blocking(self._input, False)
        self._poll.register(self._input, select.POLLOUT)
        self._write_input()
        return theirs

    def _become_program(self, streams: Sequence[int], groups: Sequence[int]) -> NoReturn:
        """In the fork, turn into the program."""
        user = self._order.user
        try:
            for number, stream in enumerate(streams):
                os.dup2(stream, number)
            signal.set_wakeup_fd(-1)
            for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
                signal.signal(number, signal.SIG_DFL)
            os.setsid()
            _die_with_launcher(self._lifeline)
            os.setgroups(groups)
            os.setgid(user.pw_gid)
            os.setuid(user.pw_uid)
            with suppress(OSError):  # it stays in /
                os.chdir(user.pw_dir)
            # The shell searches PATH, runs a file without `#!`, and words the errors.
            argv = ["sh", "-c", 'exec "$0" "$@"', *self._order.argv]
            os.execve("/bin/sh", argv, _environment(self._order))
        except (OSError, ValueError) as error:
            why = error.strerror if isinstance(error, OSError) else "it has a NUL character"
            os.write(2, f"serfd: cannot start the program as {user.pw_name}: {why}\n".encode())
        finally:
            os._exit(REFUSED)

    def _has_exited(self) -> bool:
        return os.waitid(os.P_PID, self._pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def _serve(self, seconds: float) -> None:
        """Wait for at most so long, and do what has become due."""
        left = min(self._terminate_at, self._kill_at) - time.monotonic()
        for file, _ in self._poll.poll(1000 * max(0.0, min(seconds, left))):
            if file == self._input:
                self._write_input()
            elif file != self._signals:
                self._read_link()
            elif signal.SIGTERM in os.read(file, _READ_SIZE):  # from systemd or an operator
                self._terminate_at = -inf
        now = time.monotonic()
        if now >= self._terminate_at and not self._has_exited():
            self._is_cut_off = True
            self._terminate()
        if now >= self._kill_at:
            self._kill_at = inf
            self._signal(signal.SIGKILL)

    def _write_input(self) -> None:
        try:
            written = os.write(self._input, self._unwritten)
        except BlockingIOError:
            return
        except BrokenPipeError:
            written = len(self._unwritten)
        self._unwritten = self._unwritten[written:]
        if not self._unwritten:
            self._poll.unregister(self._input)
            os.close(self._input)
            self._input = -1

    def _read_link(self) -> None:
        """Send SIGTERM for whatever the stand-in says, and SIGKILL if it has gone."""
        with suppress(OSError):
            if self._link.recv(_READ_SIZE):
                self._terminate()
                return
        self._poll.unregister(self._link)
        self._signal(signal.SIGKILL)

    def _terminate(self) -> None:
        self._terminate_at = inf
        if not self._was_signalled:
            self._kill_at = time.monotonic() + KILL_AFTER
            self._signal(signal.SIGTERM)

    def _signal(self, number: int) -> None:
        self._was_signalled = True
        with suppress(ProcessLookupError):  # the fork has failed before it had a group
            os.killpg(self._pid, number)


def _environment(order: Order) -> Mapping[str, str]:
    user = order.user
    return {
        **order.variables,
        "HOME": user.pw_dir,
        "LOGNAME": user.pw_name,
        "USER": user.pw_name,
        "SHELL": "/bin/sh",
        "PATH": PATH,
        "LANG": os.environ.get("LANG", "C.UTF-8"),
    }


def _die_with_launcher(lifeline: Sequence[int]) -> None:
    """Have the kernel kill this process's group when the launcher dies, even of SIGKILL.

    Only the launcher keeps the two ends of this pipe. Whichever closes first, the other one reports
    that to its owner, by the signal that is set here.
    """
    for end in lifeline:
        fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


def _group_lives(group: int) -> bool:
    """Whether a group has a process besides zombies, which a signal 0 would count."""
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, IndexError):  # it has just ended
            fields = stat_fields(pid)
            if int(fields[GROUP]) == group and fields[STATE] != b"Z":
                return True
    return False
