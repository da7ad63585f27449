"""Reads /proc/PID/stat: proc(5)."""

# Indexes in the result of `stat_fields`.
STATE = 0
PARENT = 1
GROUP = 2
START_TIME = 19
STACK_START = 25
CODE_DATA_AND_HEAP = (23, 24, 42, 43, 44)
"""The start and end of the code, those of the data, and the start of the heap."""
ARG_START = 45
ARG_END = 46


def stat_fields(pid: int | str) -> list[bytes]:
    """Return the fields that follow the name of a process. Raises OSError if it is gone."""
    with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
        # The name, in parentheses, may contain spaces.
        return file.read().rpartition(b")")[2].split()
