"""Finds the threads for which Python's exit waits, in the daemon or in a plugin's own process."""

import logging
import sys
import threading
from contextlib import suppress
from types import FrameType

WARN_AFTER = 1.0
"""Seconds for which an exit waits for a thread before the log names that thread."""
THREAD_ADVICE = "A plugin must end its threads in the hook stop, or start them with daemon=True"

_WAITING_MODULES = ("threading", "queue")
_WORKER_LOOPS = (
    ("concurrent.futures.thread", "_worker"),
    ("twisted._threads._threadworker", "work"),
)
"""The module and function in which the idle threads of pools wait for work."""


def busy_threads() -> list[tuple[str, FrameType]]:
    """Return the name and the frame of each thread, but the main one, that delays the exit."""
    frames = sys._current_frames()
    main = threading.main_thread()
    return [
        (thread.name, frames[thread.ident or 0])
        for thread in threading.enumerate()
        if thread is not main and not thread.daemon and not _is_idle(frames.get(thread.ident or 0))
    ]


def warn_of_busy_threads(log: logging.Logger, who: str) -> None:
    """If the process still runs after `WARN_AFTER`, log the threads for which `who` waits."""

    def warn() -> None:
        for name, _ in busy_threads():
            log.warning("%s waits for the thread %r. %s", who, name, THREAD_ADVICE)

    timer = threading.Timer(WARN_AFTER, warn)
    timer.daemon = True
    with suppress(RuntimeError):  # the system allows no more threads
        timer.start()


def _is_idle(frame: FrameType | None) -> bool:
    """Whether a thread is a pool's worker that waits for work, or has ended and has no frame."""
    while frame is not None and frame.f_globals.get("__name__") in _WAITING_MODULES:
        if frame.f_back is None:
            return False  # its target is a function like `Event.wait`
        frame = frame.f_back
    return frame is None or (frame.f_globals.get("__name__"), frame.f_code.co_name) in _WORKER_LOOPS
