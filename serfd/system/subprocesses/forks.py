"""Keeps serfd's sockets and signal handlers out of processes that a plugin forks.

A plugin's `multiprocessing.Process` is a copy of the daemon that runs no reactor. With serfd's
handlers it would ignore `terminate()`. With serfd's sockets it would keep the ports in use after
the daemon has crashed, so that the next one could not start.
"""

import faulthandler
import os
import signal
import threading
from functools import partial
from typing import Any

from serfd.system.subprocesses.own_files import is_kept_from_forks

_forking = threading.local()


def separate_forks(reactor: Any) -> None:
    """From now on, a fork has neither serfd's handlers nor the files that `reactor` serves."""
    os.register_at_fork(
        before=_hold_signals,
        after_in_parent=_release_signals,
        after_in_child=partial(_separate, reactor),
    )


def _hold_signals() -> None:
    """A signal that is sent right after the fork must wait until the handlers are gone."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _handled_by_serfd())


def _release_signals() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _separate(reactor: Any) -> None:
    try:
        signal.set_wakeup_fd(-1)
        for number in _handled_by_serfd():
            faulthandler.unregister(number)
            usual = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
            signal.signal(number, usual)
        _drop_files(
            {selectable.fileno() for selectable in (*reactor.getReaders(), *reactor.getWriters())}
        )
    finally:
        _release_signals()


def _handled_by_serfd() -> list[int]:
    def package(handler: object) -> str:
        function = handler.func if isinstance(handler, partial) else handler
        return str(getattr(function, "__module__", "")).partition(".")[0]

    return [
        number
        for number in signal.valid_signals()
        if package(signal.getsignal(number)) in ("serfd", "twisted")
    ]


def _drop_files(served: set[int]) -> None:
    """Put /dev/null in their place: Python's objects still have the numbers, and may close them."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2 and (descriptor in served or is_kept_from_forks(descriptor)):
            os.dup2(nothing, descriptor, inheritable=False)
    os.close(nothing)
