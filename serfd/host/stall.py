"""`StallWatch`: measures how long a step of a plugin holds the process, and ends it."""

import math
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any

from serfd.config.durations import Seconds

STUCK = Seconds(5.0)
"""A step that takes longer than this is reported while it goes on, and again at growing
intervals."""
FRAMES_MAX = 8
"""The most calls of a stack that are reported, the innermost ones."""
_HOOKS = os.path.dirname(__file__) + os.sep

_RETRY, _CLEANUP_TIME = 0.0005, 1.0
"""Seconds until the next try to interrupt a step: if it was in serfd's code, and if it was not."""
_NOT_INTERRUPTED = ("serfd", "twisted", "logging", "bdb")
"""Packages whose state the daemon needs, and the debugger."""
_CALLERS = ("serfd.host.hook_caller", "serfd.host.guest_loop", "serfd.host.plugin_ports")
"""The modules that call plugins and expect `Interrupted`."""


class Interrupted(BaseException):
    """Raised in a step that has blocked for too long. `except Exception` does not catch it."""


class StallWatch:
    """Measures steps; one step may run inside another.

    Only a signal can interrupt a thread that does not return from C code, so SIGALRM is armed
    during each outermost step. Where that is not possible (outside the main thread, or if other
    code uses the signal), steps are measured but not located.
    """

    def __init__(
        self,
        limit: Seconds,
        seconds: Callable[[], float] = time.monotonic,
        *,
        stuck: Callable[[Any, float, str], None] | None = None,
        stuck_after: Seconds = STUCK,
        will_recover: Callable[[], None] = lambda: None,
    ) -> None:
        """Watch no step yet.

        Args:
            limit: a step that takes longer is located.
            seconds: the clock.
            stuck: called within a step that does not end, with the `step` that `begin` got, its
                seconds so far and its place. It runs inside the signal handler.
            stuck_after: when `stuck` is called first.
            will_recover: called along with `stuck` until the step is due to be interrupted.
        """
        self._limit = limit
        self._seconds = seconds
        self._stuck = stuck
        self._will_recover = will_recover
        self._stuck_after = stuck_after
        self._step: object = None
        self._began = 0.0
        self._next_report = stuck_after
        self._time_max = math.inf
        self._depth = 0
        self._place = ""
        self._is_armed = False
        if threading.current_thread() is threading.main_thread() and signal.getsignal(
            signal.SIGALRM
        ) in (signal.SIG_DFL, StallWatch._rung):
            signal.signal(signal.SIGALRM, StallWatch._rung)
            self._is_armed = True

    def begin(self, step: object = None, time_max: float = math.inf) -> float:
        """Begin a step, which is interrupted after `time_max`; return the value to pass to `end`.

        `step` is what `stuck` gets.
        """
        self._depth += 1
        began = self._seconds()
        if self._depth == 1 and self._is_armed:
            StallWatch._watching = self
            self._place = ""
            self._step = step
            self._began = began
            self._time_max = time_max
            signal.setitimer(signal.ITIMER_REAL, self._limit)
        return began

    def end(self, began: float) -> tuple[float, str]:
        """End a step; return the seconds it took and, if known, where it was after `limit`.

        The place is a formatted stack; it is empty if the step was short.
        """
        took = self._seconds() - began
        self._depth -= 1
        if self._depth == 0 and self._is_armed:
            signal.setitimer(signal.ITIMER_REAL, 0)
        return took, self._place

    _watching: "StallWatch | None" = None

    @staticmethod
    def _rung(number: int, frame: FrameType | None) -> None:
        watch = StallWatch._watching
        if watch is not None and watch._depth:
            watch._ring(frame)

    def _ring(self, frame: FrameType | None) -> None:
        took = self._seconds() - self._began
        if not self._place:
            self._place = _place(frame)
            self._next_report = self._stuck_after
        if took >= self._next_report:
            self._next_report = Seconds(2 * took)
            if took < self._time_max:
                self._will_recover()
            if self._stuck is not None:
                self._stuck(self._step, took, _place(frame))
        if took >= self._time_max and (error := _safe_error(frame)) is not None:
            signal.setitimer(signal.ITIMER_REAL, _CLEANUP_TIME)
            raise error(f"blocked the daemon for {took:.1f} s; set own_process = true")
        wait = min(self._next_report, self._time_max) - took
        signal.setitimer(signal.ITIMER_REAL, max(wait, _RETRY))


def _safe_error(frame: FrameType | None) -> type[BaseException] | None:
    """Return an exception that reaches serfd only where it has called the plugin, or None."""
    is_foreign, callee = False, ""
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        package = module.partition(".")[0]
        if module == "serfd.net.nested_loops" and callee.startswith("asyncio."):
            package = "asyncio"
        if package in _NOT_INTERRUPTED:
            if module in _CALLERS:
                return Interrupted if is_foreign else None
            # Those who call a plugin's functions, such as `GeneratedFile`, expect an Exception.
            return TimeoutError if callee.startswith("serfd_plugin_") else None
        is_foreign |= package not in sys.stdlib_module_names and frame.f_code.co_filename[0] != "<"
        frame, callee = frame.f_back, module
    return None


def _place(frame: FrameType | None) -> str:
    """Return the innermost calls, without those of serfd that called the plugin."""
    stack = traceback.extract_stack(frame)
    own = [n for n, call in enumerate(stack) if call.filename.startswith(_HOOKS)]
    return "".join(traceback.format_list(stack[own[-1] + 1 if own else 0 :][-FRAMES_MAX:]))
