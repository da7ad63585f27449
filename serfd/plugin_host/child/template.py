"""`Template`: imports serfd once, and forks the processes of the plugins that are loaded together.

The template is the child's program, paused after its imports. It has one thread, and neither a
reactor nor any plugin's code. So the modules that it imports must keep no pid, random value or
descriptor. Its forks go on sharing their memory after it has ended.

The template for the daemon's start is usually a fork of the daemon: see `first_template`. Any other
is a fresh interpreter, because a running daemon has threads and secrets.

It forks twice while the daemon is a subreaper. The daemon is then the parent of each fork, and
learns its exit status as it does that of a fresh interpreter.
"""

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import ClassVar, Self

from serfd.base import replaced_files
from serfd.system.subprocesses.command_line import write_command_line
from serfd.system.subprocesses.own_files import keep_from_forks
from serfd.system.subprocesses.process import inherited_environment

START_TIME = 30.0
FORK_TIME = 10.0
"""Seconds for the template's imports, and for one fork."""

_START = (
    "import os, sys; sys.path[:] = os.environ.pop('SERFD_PATH').split(os.pathsep); "
    "from serfd.system.net.lazy_imports import run_lean; run_lean('serfd.plugin_host.child.main')"
)
_NAME_MAX = 255
"""Bytes of a plugin's name that a fork can show."""
_FILES_MAX = 4
_ROOM = " " * (_NAME_MAX + 8 * _FILES_MAX)
"""An argument that makes room for the command line of a fork."""
_SET_SUBREAPER = 36
_GET_SUBREAPER = 37
"""Options of prctl(2)."""


def start_fresh(role: str, name: str, files: Sequence[int]) -> subprocess.Popen[bytes]:
    """Start the child's program in a new interpreter and session, with `files`. Raises OSError."""
    if replaced_files.are_replaced():  # another version would not understand this daemon
        raise OSError(replaced_files.RESTART)
    return subprocess.Popen(
        _command(role, name, files),
        env=inherited_environment() | {"SERFD_PATH": os.pathsep.join(sys.path)},
        stdin=subprocess.DEVNULL,
        pass_fds=files,
        start_new_session=True,
    )


def template_command(link: int) -> list[str]:
    """Return the command line of a template, whose socket to the daemon is `link`."""
    return _command("template", _ROOM, [link])


def _command(role: str, name: str, files: Sequence[int]) -> list[str]:
    flags = ["-b"]  # see `bytes_warnings`
    if sys.flags.isolated:
        flags.append("-I")
    if sys.flags.utf8_mode:
        flags.append("-Xutf8")
    return [sys.executable, *flags, "-uc", _START, *_arguments(role, name, files)]


def _arguments(role: str, name: str, files: Sequence[int]) -> list[str]:
    return [role, name, ",".join(map(str, files))]


@dataclass(eq=False, repr=False)
class Fork:
    """What `ChildProcess` uses of `Popen`, for a process that the daemon has forked or adopted."""

    pid: int
    returncode: int | None = None

    def poll(self) -> int | None:
        """Return the exit status, or None while the process runs."""
        if self.returncode is None:
            try:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
            except ChildProcessError:  # other code has reaped it
                pid, status = self.pid, 0
            if pid:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def wait(self, timeout: float) -> None:
        """Wait for the end, for at most `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while self.poll() is None and time.monotonic() < deadline:
            time.sleep(0.001)  # noqa: TID251 - as `Popen.wait` does

    def send_signal(self, number: int) -> None:
        """Signal the process, unless it has ended."""
        if self.poll() is None:
            os.kill(self.pid, number)


class Template:
    """The daemon's side. If the template fails in any way, `fork` returns None from then on."""

    first: ClassVar["Template | None"] = None
    """The template that the daemon has forked, until the first loading takes it."""

    def __init__(self, link: socket.socket, process: subprocess.Popen[bytes] | Fork) -> None:
        """Take over a template's process, and the socket to it."""
        self._link = link
        self._process = process
        self._can_fork = False
        keep_from_forks(link.fileno())

    @classmethod
    def start(cls) -> Self:
        """Start a template in a new interpreter. Raises OSError."""
        link, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            try:
                return cls(link, start_fresh("template", _ROOM, [theirs.fileno()]))
            except OSError:
                link.close()
                raise

    @staticmethod
    def take_first() -> "Template | None":
        """Return `first`, which the caller must close, and forget it."""
        template = Template.first
        Template.first = None
        return template

    def wait_until_ready(self) -> bool:
        """Block until the template is ready; return whether it works. Any thread may call this."""
        with suppress(OSError):
            self._link.settimeout(START_TIME)
            self._can_fork = bool(self._link.recv(1))
            self._link.settimeout(FORK_TIME)
        return self._can_fork

    def fork(self, name: str, files: Sequence[int]) -> Fork | None:
        """Return a new process that has `files`; None if a fresh interpreter is needed.

        Raises OSError if a fork may have got the files, but has not reported in time.
        """
        request = os.fsencode(name)
        if not self._can_fork or len(request) > _NAME_MAX or self._process.poll() is not None:
            return None
        self._can_fork = False
        with _adopting_orphans() as is_adopting:
            if not is_adopting:
                return None
            socket.send_fds(self._link, [request], files)
            pid = self._link.recv(32)
        if not pid:
            raise OSError("the template could not fork")
        self._can_fork = True
        return Fork(int(pid))

    def close(self) -> None:
        """End the template, but none of its forks."""
        self._can_fork = False
        self._process.send_signal(signal.SIGKILL)
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(FORK_TIME)
        self._link.close()


@contextmanager
def _adopting_orphans() -> Iterator[bool]:
    """Make this process a subreaper in the block; yield whether that has worked."""
    try:
        import ctypes  # which a fresh interpreter is spared
    except ImportError:
        yield False
        return
    prctl = ctypes.CDLL(None).prctl
    unused = [ctypes.c_ulong(0)] * 3
    before = ctypes.c_int()
    prctl(_GET_SUBREAPER, ctypes.byref(before), *unused)
    try:
        yield prctl(_SET_SUBREAPER, ctypes.c_ulong(1), *unused) == 0
    finally:
        prctl(_SET_SUBREAPER, ctypes.c_ulong(before.value), *unused)


def serve() -> None:
    """Be the template. This returns only in a fork, with the arguments of a fresh interpreter."""
    with suppress(OSError), socket.socket(fileno=int(sys.argv[-1])) as link:
        if len(os.listdir("/proc/self/task")) > 1:  # `sitecustomize` has started a thread
            os._exit(0)
        link.send(b"r")
        while True:
            name, files, _, _ = socket.recv_fds(link, _NAME_MAX, _FILES_MAX)
            if not files:
                break
            pid = _fork_orphan()
            if pid is None:
                _take_arguments(_arguments("plugin", os.fsdecode(name), files))
                return
            if not pid:
                break
            for descriptor in files:
                os.close(descriptor)
            link.send(pid)
    os._exit(0)


def _fork_orphan() -> bytes | None:
    """Return None in the new process; here its id, once it leads a session and is adopted."""
    reader, writer = os.pipe()
    with os.fdopen(reader, "rb", 0) as reading, os.fdopen(writer, "wb", 0) as writing:
        middle = os.fork()
        if middle:
            writing.close()
            os.waitpid(middle, 0)
            return reading.read(32)
        if os.fork():
            os._exit(0)
        os.setsid()
        writing.write(b"%d" % os.getpid())
    return None


def _take_arguments(words: list[str]) -> None:
    """Replace the template's arguments, also in what `ps` shows."""
    sys.argv[-len(words) :] = words
    sys.orig_argv[-len(words) :] = words
    with suppress(OSError):
        write_command_line(os.fsencode("\0".join([*sys.orig_argv, ""])))
