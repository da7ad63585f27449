"""Reaps orphaned processes when serfd is process 1 of a container.

A process whose parent has ended becomes a child of process 1, for example a background process that
a script left running. When it ends, it stays a zombie until process 1 reaps it.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from twisted.internet import process
from twisted.internet.interfaces import IDelayedCall

INTERVAL = 0.5
"""Seconds between two searches for zombies."""
OWN_WAIT = 60.0
"""Seconds before a zombie of this process's own process group is reaped. It may be the child of a
plugin that is still going to wait for it."""

_STAT_GROUP = 2
_STAT_PARENT = 1
_STAT_STATE = 0
"""Indexes of fields in /proc/PID/stat, after the name: proc(5)."""


class Reactor(Protocol):
    """The methods of a reactor that are used here, from `IReactorTime`."""

    def seconds(self) -> float:
        """Return monotonic seconds."""

    def callLater(self, delay: float, callable: Callable[..., object]) -> IDelayedCall:
        """Call `callable` after `delay` seconds."""


class Orphans:
    """Reaps adopted children that have ended, but no process that other code here waits for."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._first_seen_by_pid: dict[int, float] = {}
        self._group = os.getpgrp()

    def start(self) -> None:
        """Search for zombies regularly from now on."""
        self._reactor.callLater(INTERVAL, self._look_again)

    def _look_again(self) -> None:
        self.look()
        self.start()

    def look(self) -> None:
        """Reap the zombies that were first seen long enough ago."""
        now = self._reactor.seconds()
        found = _groups_of_zombie_children() if _has_zombie_child() else {}
        self._first_seen_by_pid = {
            pid: self._first_seen_by_pid.get(pid, now)
            for pid in found
            if not self._is_waited_for(pid)
        }
        for pid, since in self._first_seen_by_pid.items():
            wait = OWN_WAIT if found[pid] == self._group else INTERVAL
            if now - since >= wait:
                with suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)

    @staticmethod
    def _is_waited_for(pid: int) -> bool:
        """Return whether Twisted waits for this process."""
        return pid in process.reapProcessHandlers


def _has_zombie_child() -> bool:
    try:
        options = os.WEXITED | os.WNOHANG | os.WNOWAIT
        return os.waitid(os.P_ALL, 0, options) is not None
    except ChildProcessError:
        return False


def _groups_of_zombie_children() -> dict[int, int]:
    parent = str(os.getpid())
    found: dict[int, int] = {}
    for name in os.listdir("/proc"):
        if not name.isdigit():
            continue
        try:
            with open(f"/proc/{name}/stat", encoding="ascii", errors="replace") as stat:
                fields = stat.read().rpartition(")")[2].split()
        except OSError:
            continue  # the process has just ended
        if fields[_STAT_STATE] == "Z" and fields[_STAT_PARENT] == parent:
            found[int(name)] = int(fields[_STAT_GROUP])
    return found
