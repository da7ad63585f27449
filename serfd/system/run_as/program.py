"""`Program`: runs an `Order` as cron would, and ends it when it is due.

The program leads a session of its own. If it exits, what it has left in the background goes on. If
it is signalled, by whomever, the launcher ends all its descendants, and waits for them.
"""

import _socket as socket
import fcntl
import os
import select
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import NoReturn

from serfd.system.run_as.descendants import adopt_orphans, signal_children, signal_descendants
from serfd.system.run_as.orders import Order
from serfd.system.run_as.programs_in import PATH
from serfd.system.run_as.refusal import Refusal
from serfd.system.run_as.stand_in import REFUSED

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
        self._status: int | None = None
        self._signal = 0
        """What the program's processes get; 0 while they may run."""
        self._terminated: set[int] = set()
        """The groups that have got SIGTERM."""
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

    def start(self, outputs: Sequence[int], *, on_sigterm: Callable[[], None]) -> int:
        """Return the process id. Raises Refusal and OSError.

        From now on, SIGTERM for the launcher ends only the program, and calls `on_sigterm`.
        """
        user = self._order.user
        groups = os.getgrouplist(user.pw_name, user.pw_gid)
        self._signals, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._poll.register(self._signals, select.POLLIN)
        signal.set_wakeup_fd(wake)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.signal(signal.SIGTERM, lambda *_: on_sigterm())
        stdin = self._open_input()
        self._lifeline = os.pipe()
        errors, report = os.pipe()
        adopt_orphans()
        self._pid = os.fork()
        if self._pid == 0:
            self._become_program([stdin, *outputs], groups, report)
        for file in stdin, report:
            os.close(file)
        if why := os.read(errors, _READ_SIZE):  # otherwise, the group exists from now on
            os.waitpid(self._pid, 0)
            raise Refusal(f"cannot start the program as {user.pw_name}: {why.decode()}")
        if self._order.timeout:
            self._terminate_at = time.monotonic() + self._order.timeout
        return self._pid

    def wait(self) -> int:
        """Return the exit status, or minus the signal. After a signal, outwait all descendants."""
        while self._reap() and (self._status is None or self._signal):
            self._send_signal()
            self._serve(_GROUP_POLL_INTERVAL if self._signal else _WAIT_MAX)
        for end in self._lifeline:  # what it has left in the background goes on
            fcntl.fcntl(end, fcntl.F_SETFL, 0)
        status = self._status
        assert status is not None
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

    def _become_program(
        self, streams: Sequence[int], groups: Sequence[int], report: int
    ) -> NoReturn:
        """In the fork, turn into the program, or write the reason to the pipe `report`."""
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
            os.write(report, str(why).encode())
        finally:
            os._exit(REFUSED)

    def _reap(self) -> bool:
        """Reap the children that have ended; return whether any are left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._pid and self._status is None:
                    self._status = os.waitstatus_to_exitcode(ended[1])
                    if self._status < 0:
                        self._terminate()
        except ChildProcessError:
            return False
        return True

    def _serve(self, seconds: float) -> None:
        """Wait for at most so long, and note which signal has become due."""
        left = min(self._terminate_at, self._kill_at) - time.monotonic()
        ready = self._poll.poll(1000 * max(0.0, min(seconds, left)))
        if not self._reap() or (self._status is not None and not self._signal):
            return  # it has ended in time
        for file, events in ready:
            if file == self._input:
                self._write_input()
            elif file != self._signals:
                self._heed_link(events)
            elif signal.SIGTERM in os.read(file, _READ_SIZE):  # from systemd or an operator
                self._terminate_at = -inf
        now = time.monotonic()
        if now >= self._terminate_at:
            self._is_cut_off = self._is_cut_off or self._status is None
            self._terminate()
        if now >= self._kill_at:
            self._kill_at = inf
            self._signal = signal.SIGKILL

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

    def _heed_link(self, events: int) -> None:
        """Choose SIGTERM for whatever the stand-in says, and SIGKILL if it has gone.

        The link is never read, since the daemon's user could make that block.
        """
        if events & (select.POLLHUP | select.POLLERR):
            self._poll.unregister(self._link)
            self._signal = signal.SIGKILL
        else:
            self._poll.modify(self._link, select.POLLHUP)
            self._terminate()

    def _terminate(self) -> None:
        self._terminate_at = inf
        if not self._signal:
            self._kill_at = time.monotonic() + KILL_AFTER
            self._signal = signal.SIGTERM

    def _send_signal(self) -> None:
        """Send the signal that is due. What a script starts to tidy up is spared SIGTERM."""
        if self._signal == signal.SIGKILL:
            signal_descendants(signal.SIGKILL)
        elif self._signal and not self._terminated:
            self._terminated = signal_descendants(signal.SIGTERM)
        elif self._signal:  # those that the launcher has adopted since
            self._terminated |= signal_children(signal.SIGTERM, spared=self._terminated)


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
