"""Changes the command line that `ps` shows for this process."""

from serfd.system.subprocesses.proc_stat import ARG_END, ARG_START, stat_fields


def write_command_line(line: bytes) -> None:
    """Replace the command line, if `line` is no longer than the original. Raises OSError."""
    fields = stat_fields("self")
    start = int(fields[ARG_START])
    end = int(fields[ARG_END])
    if not start or end - start < len(line):
        return
    # The kernel reads a process's command line from that process's own memory.
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        memory.seek(start)
        memory.write(line.ljust(end - start, b"\0"))
