"""Tells the daemon whether to fork a template for plugins, without letting it see its settings.

The template must be forked before the daemon reads the configuration, or every plugin would have a
copy of that in its memory. But the RPC socket must not wait for the template's imports. So a
short-lived process reads the files, and reports nothing but the settings of that socket.
"""

from __future__ import annotations

import fcntl
import marshal
import os
import signal
import sys
from contextlib import contextmanager, suppress
lazy from collections.abc import Callable, Iterator, Mapping, Sequence
lazy from typing import Any

from serfd.base.address import RPC_ADDR, RPC_SOCKET_MODE
from serfd.base.package_files import bundled_plugins
from serfd.config import files
from serfd.config.outside import OUTSIDE_TABLES
from serfd.daemon import process_title

type RpcSettings = tuple[str, str, str]
"""The address of the RPC socket, and the mode and the group of its file."""

_RPC_DEFAULTS = {"rpc_addr": RPC_ADDR, "rpc_socket_mode": RPC_SOCKET_MODE, "rpc_socket_group": ""}
_PYTHON_OPTIONS = {"-I", "-X", "utf8", "-m"}
"""The options of Python that `start_fresh` passes on, or that only name the program."""


def rpc_settings(settings: Mapping[str, Any]) -> RpcSettings:
    """Return the RPC socket's part of the merged settings."""
    address, mode, group = (str(settings.get(*setting)) for setting in _RPC_DEFAULTS.items())
    return address, mode, group


def can_be_template() -> bool:
    """Whether a fork of this process can do without all that a fresh interpreter would not have.

    It cannot forget a key on the command line, an option of Python such as `-O`, or a file that
    `sitecustomize` has opened. Call this while inherited descriptors are still inheritable.
    """
    python_options = sys.orig_argv[1 : -len(sys.argv)]
    if process_title.has_secrets() or not _PYTHON_OPTIONS.issuperset(python_options):
        return False
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # the directory itself is closed by now
            if not os.get_inheritable(int(name)):
                return False
    return len(os.listdir("/proc/self/task")) == 1


def rpc_settings_if_forking(paths: Sequence[str], flags: Mapping[str, Any]) -> RpcSettings | None:
    """Return the settings of the RPC socket if a plugin seems to need a process; otherwise None.

    A wrong guess costs only time. Raises OSError.
    """
    if not paths:
        return _judge(flags)
    reader, writer = os.pipe()
    with open(reader, "rb") as reading, open(writer, "wb", 0) as writing, _lifeline() as tie:
        # The daemon's handlers must not run in the fork, nor here before it can be killed.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        pid = 0
        try:
            pid = os.fork()
            if not pid:
                try:
                    tie()
                    writing.write(marshal.dumps(_judge(files.preview(paths, flags=flags))))
                finally:  # The daemon reports any error, when it reads the files itself.
                    os._exit(0)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            writing.close()
            report = reading.read()
        finally:
            if pid:
                with suppress(ProcessLookupError, ChildProcessError):  # SIGCHLD may be ignored
                    os.kill(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    found: RpcSettings | None = marshal.loads(report) if report else None
    return found


@contextmanager
def _lifeline() -> Iterator[Callable[[], None]]:
    """Yield a function after which the kernel kills a fork when its parent ends, even by kill -9.

    On a disk that hangs, the fork would otherwise stay, with the daemon's output and locks.
    """
    reader, writer = os.pipe()
    with open(reader, "rb", 0) as parents_end, open(writer, "wb", 0) as forks_end:

        def tie() -> None:
            fcntl.fcntl(forks_end, fcntl.F_SETOWN, os.getpid())
            fcntl.fcntl(forks_end, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(forks_end, fcntl.F_SETFL, os.O_ASYNC)
            parents_end.close()  # last, in case the parent has ended already

        yield tie


def _judge(settings: Mapping[str, Any]) -> RpcSettings | None:
    for name in OUTSIDE_TABLES:
        if _RPC_DEFAULTS.keys() & settings.get(name, {}):
            return None  # the value is not known yet
    return rpc_settings(settings) if _has_own_process(settings) else None


def _has_own_process(settings: Mapping[str, Any]) -> bool:
    """Guess from names alone: the loader's own rules take too long to import."""
    is_default = settings.get("own_process", True)
    dropped = _plugins_in(settings.get("drop_in_dir", ""))
    tables = {name: {} for name in dropped} | settings.get("plugins", {})
    bundled = _plugins_in(bundled_plugins()) - dropped if tables else set()
    return any(
        table.get("own_process", is_default and table.get("plugin", name) not in bundled)
        for name, table in tables.items()
    )


def _plugins_in(folder: str) -> set[str]:
    try:
        names = os.listdir(folder)
    except OSError:
        return set()
    return {
        name.removesuffix(".py")
        for name in names
        if not name.startswith((".", "_")) and not name.endswith(".off")
        if name.endswith(".py") or os.path.exists(os.path.join(folder, name, "__init__.py"))
    }
