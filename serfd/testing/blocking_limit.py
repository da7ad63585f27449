"""Ends a plugin's code that blocks for `hook_timeout`, where a daemon would kill its process."""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from traceback import walk_stack
from types import FrameType

from msgspec import Struct

from serfd.plugin_host.hook_caller import HookCaller
from serfd.testing.thread_limit import is_in_debugger
from serfd.testing.virtual_machine import VirtualMachine, VirtualThreads

LOOK_INTERVAL = 0.1
"""Real seconds between two looks at the stack."""

_STEP = HookCaller._run_timed.__code__
_SIMULATED_WAITS = (VirtualThreads.work.__code__, VirtualMachine.run_program.__code__)
"""These block only in the simulation."""


class Blocked(SystemExit):
    """Raised in code that has blocked for too long. `except Exception` does not catch it."""


@contextmanager
def blocking_limit() -> Iterator[None]:
    """Watch the plugins' code in this block, unless other code has taken SIGALRM."""
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or signal.getsignal(signal.SIGALRM) != signal.SIG_DFL:
        yield
        return
    watch = _Watch()
    signal.signal(signal.SIGALRM, watch)
    signal.setitimer(signal.ITIMER_REAL, LOOK_INTERVAL, LOOK_INTERVAL)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)


class _Watch(Struct, eq=False):
    """The signal's handler. It counts the looks that find the same step."""

    _step: FrameType | None = None
    _looks: int = 0

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if frame is None or is_in_debugger(frame):
            return
        stack = [caller for caller, _ in walk_stack(frame)]
        if any(caller.f_code in _SIMULATED_WAITS for caller in stack):
            return
        step = next((caller for caller in reversed(stack) if caller.f_code is _STEP), None)
        self._looks = self._looks + 1 if step is self._step else 0
        self._step = step
        if step is None:
            return
        limit = step.f_locals["self"]._agent.hook_timeout
        if self._looks * LOOK_INTERVAL >= limit:
            self._looks = 0
            raise Blocked(f"it has blocked for {limit:g} s (hook_timeout)")
