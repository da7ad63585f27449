"""Keeps hold of all processes that a program starts, whichever group or session they move to.

The launcher adopts each one whose parent ends. It signals the groups of its own children: as long
as it has not reaped a child, no other process can get the id of that child's group. Any other id
may be reused at any moment, so it signals the remaining descendants through their /proc/PID.
"""

import ctypes
import os
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from serfd.system.subprocesses.proc_stat import GROUP, PARENT, START_TIME, stat_fields

_PR_SET_CHILD_SUBREAPER = 36
_PIDFD_SEND_SIGNAL = 424
"""The number of that system call, which not every build of Python offers."""


class _Process(NamedTuple):
    pid: int
    parent: int
    group: int
    start_time: int


def adopt_orphans() -> None:
    """Become the parent of each descendant whose own parent ends. Raises OSError."""
    _call("prctl", _PR_SET_CHILD_SUBREAPER, 1)


def signal_children(number: int, *, spared: Collection[int]) -> set[int]:
    """Signal the children's groups, except the `spared` ones; return those groups."""
    return _signal_groups(_descendants(), number, spared)


def signal_descendants(number: int) -> set[int]:
    """Signal each descendant once; return their groups."""
    descendants = _descendants()
    whole = _signal_groups(descendants, number, spared=())
    groups = set(whole)
    for process in descendants:
        if process.group not in whole:
            with suppress(OSError, IndexError):  # it has just ended
                _signal_process(process, number)
                groups.add(process.group)
    return groups


def _signal_groups(descendants: list[_Process], number: int, spared: Collection[int]) -> set[int]:
    groups = {each.group for each in descendants if each.parent == os.getpid()}.difference(spared)
    for group in groups:
        with suppress(ProcessLookupError):  # the child has just left it
            os.killpg(group, number)
    return groups


def _signal_process(process: _Process, number: int) -> None:
    folder = os.open(f"/proc/{process.pid}", os.O_RDONLY)
    try:
        if _process(process.pid).start_time == process.start_time:  # so `folder` is this one's
            _call("syscall", _PIDFD_SEND_SIGNAL, folder, number, 0, 0)
    finally:
        os.close(folder)


def _descendants() -> list[_Process]:
    children: dict[int, list[_Process]] = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, IndexError):  # it has just ended
            process = _process(int(pid))
            children.setdefault(process.parent, []).append(process)
    found = children.pop(os.getpid(), [])
    for parent in found:  # the list grows meanwhile
        # An older process is the child of an earlier one with that id.
        found += [
            each for each in children.pop(parent.pid, []) if each.start_time >= parent.start_time
        ]
    return found


def _process(pid: int) -> _Process:
    fields = stat_fields(pid)
    return _Process(pid, int(fields[PARENT]), int(fields[GROUP]), int(fields[START_TIME]))


def _call(function: str, *arguments: int) -> None:
    """Call a function of the C library. Raises OSError."""
    if ctypes.CDLL(None, use_errno=True)[function](*map(ctypes.c_long, arguments)):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
