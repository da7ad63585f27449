"""`OwnClock`: the real time by which the testing kit judges whether a plugin blocks."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic
from types import FrameType

from serfd.host.interpreter.off_cpu import seconds_lost
from serfd.host.interpreter.plugin_code import callers, module_of


class OwnClock:
    """Counts real seconds, but not in a debugger, nor while the machine runs other processes.

    The watchdog reads this clock from a signal handler while a hook blocks. That is how the clock
    sees a debugger on the stack.
    """

    def __init__(self) -> None:
        self._last = self._seconds = _own_time()
        self._is_stopped = self._was_debugging = False

    def seconds(self) -> float:
        """Return the time. An interval that begins or ends in a debugger does not count."""
        now = _own_time()
        is_debugging = is_in_debugger(sys._getframe())
        elapsed = now - self._last
        self._last = now
        if not (self._is_stopped or is_debugging or self._was_debugging):
            self._seconds += elapsed
        self._was_debugging = is_debugging
        return self._seconds

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Stand still in this block."""
        self.seconds()
        outer, self._is_stopped = self._is_stopped, True
        try:
            yield
        finally:
            self.seconds()
            self._is_stopped = outer


def is_in_debugger(frame: FrameType) -> bool:
    """Whether pdb is being imported, or a debugger that builds on `bdb` has stopped the program."""
    for caller in callers(frame):
        module = module_of(caller)
        function = caller.f_code.co_name
        if (module, function) == ("pdb", "<module>") or (
            module == "bdb" and function.startswith("dispatch_")
        ):
            return True
    return False


def _own_time() -> float:
    """Return the monotonic seconds, less those lost to other processes and garbage collections.

    The two readings are repeated if the process has lost the CPU between them.
    """
    lost = seconds_lost()
    now = monotonic()
    # Under strace, every system call loses the CPU, so the attempts are limited.
    for _ in range(3):
        if seconds_lost() == lost:  # otherwise the process has lost the CPU in between
            break
        lost = seconds_lost()
        now = monotonic()
    return now - lost
