"""Keeps SIGHUP and SIGUSR1 from killing a daemon that is not up yet.

Configuration management restarts a service and then reloads it. systemd takes a death by SIGHUP
for a clean end, so it would not start serfd again.
"""

import signal

_SIGNALS = (signal.SIGHUP, signal.SIGUSR1)

arrived: set[int] = set()
"""The signals that the daemon has to handle once it is up."""


def hold() -> None:
    """Let the kernel keep the signals pending, even if the process replaces its program."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def release() -> None:
    """Undo `hold`. Call this before a thread or a program is started, which would inherit it."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)


def remember() -> None:
    """Add the signals to `arrived`, those that were held too, until they get another handler."""
    for number in _SIGNALS:
        signal.signal(number, lambda number, frame: arrived.add(number))
    release()
