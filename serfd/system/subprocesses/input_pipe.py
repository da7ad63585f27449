"""Puts a program's input into a pipe before the program starts.

If serfd were killed between the start and the write, the program would take the end of the pipe for
the end of its input. A script could then succeed without its event, and a durable plugin would
record that event as handled.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def filled_pipe(content: bytes) -> Iterator[int | None]:
    """Yield the reading end of a pipe that holds all of `content`, or None if no pipe can.

    By default, Linux lets a pipe grow to 1 MiB. Raises OSError if no descriptor is free.
    """
    reading, writing = os.pipe()
    try:
        try:
            written = _fill(writing, content)
        finally:
            os.close(writing)
        yield reading if written == len(content) else None
    finally:
        os.close(reading)


def _fill(pipe: int, content: bytes) -> int:
    """Write as much as an empty pipe can be made to hold, and return the number of bytes."""
    if len(content) > fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ):
        with suppress(OSError):  # the write then falls short
            fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, len(content))
    os.set_blocking(pipe, False)
    return os.write(pipe, content)
