"""`ChildProcess`: a plugin's own process and the sockets to it, as the daemon holds them.

The socket `up` carries the child's messages and the replies that it waits for, `down` what the
daemon sends unasked, and `ports` the sockets that the daemon binds for it. A pipe brings its Python
stack at a crash, and is its lifeline: the kernel kills the child when the daemon's end of that pipe
closes.
"""

import fcntl
import os
import select
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from threading import get_ident
from typing import Any, Protocol

from twisted.python.failure import Failure

from serfd.plugin_host.child.bridge import Bridge
from serfd.plugin_host.child.codec import MESSAGE_MAX
from serfd.plugin_host.child.template import Template, start_fresh
from serfd.system.subprocesses.own_files import keep_from_forks

STACK_SIGNAL = signal.SIGRTMIN
"""Makes the child write its Python stack and end, even while C code holds the interpreter."""
STACK_TIME = 0.5
"""Seconds from that signal to SIGKILL."""
_READ_SIZE = 8192
"""Bytes that the daemon reads in one iteration, so that a flood of calls cannot hold up gossip."""

Ended = Callable[[str, str], None]
"""Gets how a process has ended, and its Python stack if that is known."""


class Process(Protocol):
    """A `ChildProcess`, or its substitute in a simulated cluster."""

    bridge: Bridge
    pid: int

    def wait(self) -> None:
        """Serve the child for a moment, while the reactor does not run."""

    def end(self) -> None:
        """End the process now."""


Spawn = Callable[[str, object, Ended], Process]
"""Starts a process, given the plugin's name, the daemon's object that it may call, and an
`Ended`."""


class ChildProcess:
    """Starts one child and carries its messages. A running reactor never waits for those."""

    def __init__(
        self, reactor: Any, name: str, root: object, ended: Ended, template: Template | None = None
    ) -> None:
        """Start or fork the process, which can use `root`. Raises OSError."""
        self._reactor = reactor
        self._ended: Ended | None = ended
        self._why_killed = ""
        self._thread = get_ident()
        with ExitStack() as ours, ExitStack() as theirs:
            pairs = [socket.socketpair() for _ in range(3)]
            up, down, self._ports = (ours.enter_context(pair[0]) for pair in pairs)
            self._stack_pipe, lifeline = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
            ours.callback(os.close, self._stack_pipe)
            theirs.callback(os.close, lifeline)
            for descriptor in (self._stack_pipe, *(end.fileno() for pair in pairs for end in pair)):
                keep_from_forks(descriptor)
            passed = [*(theirs.enter_context(pair[1]).fileno() for pair in pairs), lifeline]
            forked = None if template is None else template.fork(name, passed)
            self._process = forked or start_fresh("plugin", name, passed)
            self.pid = self._process.pid
            # When the daemon's end closes, even by kill -9, the kernel kills the child's group.
            fcntl.fcntl(lifeline, fcntl.F_SETOWN, -self.pid)
            fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
            self._files = ours.pop_all()
        self._ports.settimeout(0)
        self._up, self._down = (_Channel(reactor, end, self) for end in (up, down))
        self.bridge = Bridge(root, self._send)
        self._messages = self.bridge.codec.unpacker()
        reactor.addReader(self._up)

    def has_exited(self) -> bool:
        """Whether the process has ended."""
        return self._process.poll() is not None

    def memory(self) -> int:
        """Return the resident bytes."""
        with suppress(OSError), open(f"/proc/{self.pid}/statm", "rb") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGESIZE")
        return 0

    def pass_socket(self, bound: socket.socket) -> None:
        """Send a copy of a socket."""
        socket.send_fds(self._ports, [b"s"], [bound.fileno()])

    def wait(self) -> None:
        """Serve the child for a moment, while the reactor does not run."""
        ready = select.poll()
        ready.register(self._up, select.POLLIN | (select.POLLOUT if self._up.unsent else 0))
        ready.register(self._down, select.POLLOUT if self._down.unsent else 0)
        ready.poll(100)
        self._down.doWrite()
        self._up.doWrite()
        self._up.doRead()

    def kill(self, why: str) -> None:
        """End the process soon, after it has written its stack."""
        if not self._why_killed:
            self._why_killed = f"was killed because it {why}"
            self._process.send_signal(STACK_SIGNAL)
            self._reactor.callLater(STACK_TIME, self.end)

    def end(self) -> None:
        """End the process and its group now."""
        ended, self._ended = self._ended, None
        if ended is None:
            return
        stack = b""
        with suppress(OSError):
            stack = os.read(self._stack_pipe, 1 << 16)
        with suppress(OSError):
            os.killpg(self.pid, signal.SIGKILL)
        self._up.stop()
        self._down.stop()
        self._files.close()
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(0.05)
        self._reap()
        ended(
            self._why_killed or _status_text(self._process.returncode),
            stack.decode(errors="replace"),
        )

    def received(self, data: bytes) -> None:
        """Carry out what the child has sent."""
        try:
            self._messages.feed(data)
            for message in self._messages:
                if self._ended is None:
                    continue
                if reply := self.bridge.receive(message):
                    self._up.write(reply)
        except Exception as error:  # noqa: BLE001 - a child must not take the daemon down
            self._why_killed = f"was killed: it sent an invalid message ({type(error).__name__})"
            self.end()

    def _send(self, message: bytes) -> None:
        if get_ident() == self._thread:
            self._down.write(message)
        else:
            self._reactor.callFromThread(self._down.write, message)  # any thread may log

    def _reap(self) -> None:
        if self._process.poll() is None:
            self._reactor.callLater(1, self._reap)


@dataclass(eq=False, repr=False)
class _Channel:
    """A socket that works both before the reactor runs and in it."""

    _reactor: Any
    _socket: socket.socket
    _process: ChildProcess

    def __post_init__(self) -> None:
        self._socket.settimeout(0)
        self.fileno = self._socket.fileno
        self.unsent = bytearray()

    def write(self, message: bytes) -> None:
        if len(self.unsent) > MESSAGE_MAX:
            self._process.kill("did not read what the daemon sent")
        elif self.unsent:
            self.unsent += message
        else:
            sent = self._send(message)
            if sent < len(message):
                self.unsent += message[sent:]
                self._reactor.addWriter(self)

    def stop(self) -> None:
        self._reactor.removeReader(self)
        self._reactor.removeWriter(self)

    def doWrite(self) -> None:
        del self.unsent[: self._send(self.unsent)]
        if not self.unsent:
            self._reactor.removeWriter(self)

    def doRead(self) -> None:
        try:
            data = self._socket.recv(_READ_SIZE)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self._process.received(data)
        else:
            self._process.end()

    def connectionLost(self, reason: Failure) -> None:
        self._reactor.callLater(0, self._process.end)

    def logPrefix(self) -> str:
        return "plugin"

    def _send(self, data: bytes | bytearray) -> int:
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0
        except OSError:
            return len(data)  # the child has ended, which reading shows


def _status_text(status: int | None) -> str:
    if status is None:
        return "has ended"
    if status >= 0:
        return f"exited with status {status}"
    return f"was ended by signal {-status} ({signal.strsignal(-status)})"
