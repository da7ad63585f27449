"""Reads /proc/PID/stat: proc(5)."""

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
