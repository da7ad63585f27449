"""Changes the command line that `ps` shows for this process."""

_ARG_START = 47
_ARG_END = 48
"""Fields of /proc/self/stat, counted from 0 (proc(5))."""
_COMM = 1


def write_command_line(line: bytes) -> None:
    """Replace the command line, if `line` is no longer than the original. Raises OSError."""
    with open("/proc/self/stat", "rb") as stat:
        # The name of the process, in parentheses, may contain spaces.
        fields = stat.read().rpartition(b")")[2].split()
    start, end = (int(fields[place - _COMM - 1]) for place in (_ARG_START, _ARG_END))
    if not start or end - start < len(line):
        return
    # The kernel reads a process's command line from that process's own memory.
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        memory.seek(start)
        memory.write(line.ljust(end - start, b"\0"))
