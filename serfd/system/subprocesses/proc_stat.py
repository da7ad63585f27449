"""Reads /proc/PID/stat: proc(5)."""

import os
from contextlib import suppress

# Indexes in the result of `stat_fields`.
STATE = 0
PARENT = 1
GROUP = 2
START_TIME = 19
ARG_START = 45
ARG_END = 46


def stat_fields(pid: int | str) -> list[bytes]:
    """Return the fields that follow the name of a process. Raises OSError if it is gone."""
    with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
        # The name, in parentheses, may contain spaces.
        return file.read().rpartition(b")")[2].split()


def children_of(pid: int) -> list[int]:
    """Return the children of a process that has one thread."""
    with suppress(OSError), open(f"/proc/{pid}/task/{pid}/children", "rb", buffering=0) as file:
        return [int(word) for word in file.read().split()]
    # A kernel may be built without that file.
    children = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # the process has just ended
            if int(stat_fields(name)[PARENT]) == pid:
                children.append(int(name))
    return children
