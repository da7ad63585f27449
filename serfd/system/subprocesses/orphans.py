"""Reaps orphaned processes when serfd is process 1 of a container.

A process whose parent has ended becomes a child of process 1, for example a background process that
a script left running. When it ends, it stays a zombie until process 1 reaps it.
"""

import os
from contextlib import suppress

from twisted.internet import process
from twisted.internet.interfaces import IReactorTime

from serfd.system.subprocesses.proc_stat import GROUP, PARENT, STATE, stat_fields

INTERVAL = 0.5
"""Seconds between two searches for zombies."""
OWN_WAIT = 60.0
"""Seconds before a zombie of this process's own process group is reaped. It may be the child of a
plugin that is still going to wait for it."""


class Orphans:
    """Reaps adopted children that have ended, but no process that other code here waits for."""

    def __init__(self, reactor: IReactorTime) -> None:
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
            if pid not in process.reapProcessHandlers  # Twisted waits for those
        }
        for pid, since in self._first_seen_by_pid.items():
            wait = OWN_WAIT if found[pid] == self._group else INTERVAL
            if now - since >= wait:
                with suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)


def _has_zombie_child() -> bool:
    try:
        options = os.WEXITED | os.WNOHANG | os.WNOWAIT
        return os.waitid(os.P_ALL, 0, options) is not None
    except ChildProcessError:
        return False


def _groups_of_zombie_children() -> dict[int, int]:
    found: dict[int, int] = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # the process has just ended
            fields = stat_fields(name)
            if fields[STATE] == b"Z" and int(fields[PARENT]) == os.getpid():
                found[int(name)] = int(fields[GROUP])
    return found
