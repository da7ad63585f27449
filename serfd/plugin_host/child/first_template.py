"""Forks the template for the daemon's start from the daemon, so that serfd is imported only once.

At that moment the daemon has one thread, and has read neither its configuration nor any secret.
The fork then gives up all that `start_fresh` would not have passed on. If it cannot, it ends, and
the plugins get fresh interpreters.

The template is a fresh interpreter instead, which takes more time and memory, for a start with
`--encrypt`, with an option of Python such as `-O`, with a configuration from a pipe, with an
`rpc_addr` from outside, or on a kernel without `PR_SET_MM_MAP`.
"""

import ctypes
import os
import signal
import socket
import sys
from importlib import import_module
from io import FileIO, TextIOWrapper
from types import ModuleType

from serfd.plugin_host.child import main as child
from serfd.plugin_host.child.template import Fork, Template, template_command
from serfd.plugin_host.interpreter.bytes_warnings import turn_on_bytes_warnings
from serfd.system.subprocesses.process import inherited_environment
from serfd.system.subprocesses.start_strings import replace_start_strings

_UNBUFFERED = 2
"""`_IONBF` of setvbuf(3)."""


def fork_template(rpc: socket.socket) -> bool:
    """Fork, and return whether this is the fork, which must then call `serve`. Raises OSError.

    The daemon gets `Template.first`. The fork closes `rpc`, the only socket that the daemon has.
    """
    import_module("serfd.hooks")  # every plugin imports it
    if len(os.listdir("/proc/self/task")) > 1:
        return False
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    # In the fork, a handler of the daemon would remove the file of the daemon's RPC socket.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        with ours, theirs:
            pid = os.fork()
            if pid:
                Template.first = Template(ours.dup(), Fork(pid))
                return False
            link = theirs.detach()
        try:
            rpc.close()
            _leave_daemon(link)
        except BaseException:  # noqa: BLE001 - the fork must never go on as a second daemon
            os._exit(0)
        return True
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def serve() -> None:
    """Be the template. This returns only in a plugin's process, at its end."""
    child.main()


def _leave_daemon(link: int) -> None:
    os.setsid()
    _close_files(link)
    _reset_signals()
    _take_program(template_command(link))
    turn_on_bytes_warnings()
    _unbuffer_output()


def _close_files(link: int) -> None:
    """Close what the daemon has inherited, such as its input or the lock of `flock serfd`."""
    os.dup2(os.open(os.devnull, os.O_RDWR), 0)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2 and descriptor != link:
            os.closerange(descriptor, descriptor + 1)  # the directory itself is closed by now


def _reset_signals() -> None:
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    # A shell's `&` ignores it, but the daemon passes on the default, as it will have a handler.
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.unraisablehook = sys.__unraisablehook__


def _take_program(command: list[str]) -> None:
    """Take on the name, the arguments and the environment of a fresh template."""
    variables = inherited_environment()
    replace_start_strings(command, variables)
    with open("/proc/self/comm", "wb") as comm:
        comm.write(os.fsencode(os.path.basename(command[0])))
    variables.pop("LC_CTYPE", None)  # a fresh interpreter would choose it as this one has
    for name in os.environ.keys() - variables.keys() - {"LC_CTYPE"}:
        del os.environ[name]
    os.environ.update(variables)
    sys.orig_argv = command
    sys.argv = ["-c", *command[-3:]]
    # A worker of `multiprocessing` would import the daemon's script.
    sys.modules["__main__"] = ModuleType("__main__")


def _unbuffer_output() -> None:
    """Do what Python's option `-u` does, so that a crash loses nothing that a library prints."""
    library = ctypes.CDLL(None)
    library.setvbuf(ctypes.c_void_p.in_dll(library, "stdout"), None, _UNBUFFERED, ctypes.c_size_t())
    for descriptor, name in enumerate(("stdout", "stderr"), 1):
        buffered = getattr(sys, name)
        raw = FileIO(descriptor, "w", closefd=False)
        raw.name = f"<{name}>"
        stream = TextIOWrapper(raw, buffered.encoding, buffered.errors, write_through=True)
        vars(stream)["mode"] = "w"  # as `open` sets it
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
