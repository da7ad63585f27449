"""Keeps hold of all processes that a program starts, whichever group or session they move to.

The launcher adopts each one whose parent ends. It signals only the groups of its own children: as
long as it has not reaped a child, no other process can get the id of that child's group.
"""

import ctypes
import os
from contextlib import suppress

from serfd.system.subprocesses.proc_stat import GROUP, PARENT, stat_fields

_PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans() -> None:
    """Become the parent of each descendant whose own parent ends. Raises OSError."""
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def groups_of_children() -> set[int]:
    """Return the process groups of this process's children."""
    groups = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, IndexError):  # it has just ended
            fields = stat_fields(pid)
            if int(fields[PARENT]) == os.getpid():
                groups.add(int(fields[GROUP]))
    return groups
