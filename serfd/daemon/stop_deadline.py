"""Ends a process that takes too long to stop, and logs what it abandons.

Python does not exit while a thread is working, and a thread cannot be cancelled. So a plugin whose
thread waits for a silent server, or a write to a disk that hangs, would keep serfd alive for ever.
"""

import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

from serfd.storage import queued_output
from serfd.storage.disk_deadline import WRITE_TIME_MAX
from serfd.subprocesses.process import KILL_AFTER

STOP_MARGIN_MAX = KILL_AFTER + WRITE_TIME_MAX
"""Seconds that a stop may take beyond `hook_timeout`, for plugins' processes and last writes."""
EXIT_TIME = 1.0
"""Seconds that threads and Python's exit have at least, when everything else has stopped."""

_WAITING_MODULES = ("threading", "queue")
_WORKER_LOOPS = (
    ("concurrent.futures.thread", "_worker"),
    ("twisted._threads._threadworker", "work"),
)
"""The module and function in which the idle threads of pools wait for work."""

_log = logging.getLogger("serfd.agent")


def end_within(seconds: float, exit_status: Callable[[], int]) -> None:
    """End the process after this time, with the status that it has by then, if it still runs."""

    def wait_and_end() -> None:
        time.sleep(seconds)  # noqa: TID251 - in a thread of its own
        try:
            for name, stack in _busy_threads():
                _log.error(
                    "the stop has reached its deadline: abandoning the thread %r. It is here:",
                    name,
                    extra={"details": stack},
                )
            queued_output.finish()
        finally:
            os._exit(exit_status())

    with suppress(RuntimeError):  # the system allows no more threads
        threading.Thread(target=wait_and_end, name="stop deadline", daemon=True).start()


def _busy_threads() -> list[tuple[str, str]]:
    """Return the name and stack of each thread that keeps the process from ending.

    The main thread is only named if there is no other, for which it would be waiting.
    """
    frames = sys._current_frames()
    main = threading.main_thread()
    busy = [
        thread
        for thread in threading.enumerate()
        if thread is not main and not thread.daemon and not _is_idle(frames.get(thread.ident or 0))
    ]
    return [
        (thread.name, "".join(traceback.format_stack(frames[thread.ident or 0])))
        for thread in busy or [main]
    ]


def _is_idle(frame: FrameType | None) -> bool:
    while frame is not None and frame.f_globals.get("__name__") in _WAITING_MODULES:
        if frame.f_back is None:
            return False  # its target is a function like `Event.wait`
        frame = frame.f_back
    return frame is None or (frame.f_globals.get("__name__"), frame.f_code.co_name) in _WORKER_LOOPS
