"""Makes standard input, output and error safe to use, even if closed, and reports their errors."""

from __future__ import annotations

import os
import sys
lazy from contextlib import suppress  # would cost each command of serfctl 2 ms
lazy from typing import TextIO

EXIT_BROKEN_PIPE = 141
"""The status that a shell reports for SIGPIPE."""


def open_closed() -> None:
    """Put /dev/null in place of a closed stdin, stdout or stderr, before a socket gets there."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)  # noqa: FBT003
    os.close(descriptor)
    # For a descriptor that was closed at the start, Python sets the file to None.
    if sys.stdin is None:
        sys.stdin = open(0, closefd=False)  # noqa: SIM115
    if sys.stdout is None:
        sys.stdout = _stream(1)
    if sys.stderr is None:
        sys.stderr = _stream(2)


def pass_on_no_others() -> None:
    """Keep child processes from inheriting any descriptor but stdin, stdout and stderr."""
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2:
            with suppress(OSError):  # the directory itself is closed by now
                os.set_inheritable(int(name), False)  # noqa: FBT003


def output_failed(program: str, error: OSError) -> int:
    """Report that writing to stdout failed, and discard its buffer. Return the exit status."""
    # Otherwise Python would try to write the buffer again at exit.
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    if isinstance(error, BrokenPipeError):
        return EXIT_BROKEN_PIPE
    print(f"{program}: cannot write output: {error.strerror}", file=sys.stderr)
    return 1


def _stream(descriptor: int) -> TextIO:
    return open(descriptor, "w", encoding="utf-8", errors="backslashreplace", closefd=False)
