"""`OutputGuard`: keeps a program from being killed by its own output once serfd is gone.

A program that writes to a pipe without a reader gets SIGPIPE. A crashing daemon cannot find another
reader, so a small shell holds the pipes beforehand. It sleeps on a further pipe, its *lifeline*,
whose other end only serfd has. When that end closes, the shell reads and discards the output until
the last writer has ended. Nothing is stored, so the output needs no limit.
"""

import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import TypeAlias

from msgspec import Struct
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.process import Process

from serfd.system.subprocesses.own_files import keep_from_forks

_SCRIPT = "exec 3<&1 4<&2 >/dev/null 2>&1; read -r _; cat <&3 & exec cat <&4"
"""It gets the lifeline as its input, and the pipes to read in place of its two outputs."""

StartShell: TypeAlias = Callable[[Sequence[str], Mapping[str, str], Mapping[int, int]], Process]
"""Starts a shell in a process group of its own, with these arguments, variables and open files."""

log = logging.getLogger("serfd.subprocesses.process")


class OutputGuard(Struct, eq=False):
    """A process that stands by to read the stdout and stderr of one program."""

    _start_shell: StartShell
    _standing_by: tuple[Process, int] | None = None
    """The process, and serfd's end of its lifeline."""

    def stand_by(self, outputs: Sequence[int]) -> None:
        """Start the process for these one or two pipes, unless it waits already. Logs a failure."""
        if self._standing_by is None and outputs:
            try:
                self._standing_by = self._start(outputs)
            except OSError as error:
                log.warning("a program will end if it prints after serfd has gone: %s", error)

    def take_over(self) -> None:
        """Let the process discard the output from now on."""
        if self._standing_by is not None:
            (_, lifeline), self._standing_by = self._standing_by, None
            os.close(lifeline)

    def dismiss(self) -> None:
        """End the process, unless it has taken over."""
        if self._standing_by is not None:
            with suppress(ProcessExitedAlready):
                self._standing_by[0].signalProcess("KILL")
            self.take_over()

    def _start(self, outputs: Sequence[int]) -> tuple[Process, int]:
        with ExitStack() as passed_on, ExitStack() as unless_started:
            input_, lifeline = os.pipe()
            passed_on.callback(os.close, input_)
            unless_started.callback(os.close, lifeline)
            keep_from_forks(lifeline)
            files = {0: input_}
            for number, output in enumerate((outputs[0], outputs[-1]), start=1):
                # A copy by `dup` would share the reactor's O_NONBLOCK, with which `cat` fails.
                files[number] = os.open(f"/proc/self/fd/{output}", os.O_RDONLY | os.O_NONBLOCK)
                passed_on.callback(os.close, files[number])
                os.set_blocking(files[number], True)
            argv = ("sh", "-c", _SCRIPT, "serfd-output-guard")
            env = {"PATH": f"{os.environ.get('PATH', '')}:{os.defpath}".lstrip(":")}
            process = self._start_shell(argv, env, files)
            unless_started.pop_all()
        return process, lifeline
