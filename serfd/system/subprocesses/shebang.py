"""Copes with scripts that were saved on Windows, whose `#!` line the kernel does not understand.

`run_process` uses it to run a script whose `#!` follows a byte order mark, and to explain the
failure of one in UTF-16 or with CRLF line ends.
"""

import codecs
import os
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress

_LINE_MAX = 256
"""Bytes of the first line that the kernel reads (execve(2))."""
_LEADING_PATH = re.compile(r"\s*('[^']*/[^']*'|[\w.+-]*/[\w./+:,@%-]*)(?:\s|$)")
_SHELLS = re.compile(r"[/\s](a|ba|da|k|z)?sh(\s|$)")
_SKIP_MARK = ("-c", 'eval "$(tail -c +4 "$0")"')
"""Makes a shell run the script without its byte order mark, which it would take for a command."""


def with_interpreter(argv: Sequence[str], line: bytes) -> Sequence[str]:
    """Return the command, with the script's interpreter in front if a byte order mark hides it.

    `line` is the script's first line.
    """
    if not line.startswith(codecs.BOM_UTF8 + b"#!"):
        return argv
    at, _ = _script(argv)
    named = os.fsdecode(line.partition(b"#!")[2]).strip()
    interpreter = [*named.split(maxsplit=1), *(_SKIP_MARK if _SHELLS.search(named) else ())]
    if at == 0:
        return [*interpreter, *argv]
    return [*argv[:at], f"{shlex.join(interpreter)} {argv[at]}", *argv[at + 1 :]]


def diagnosis(path: str, line: bytes) -> bytes:
    """Return a message if a script's first `line` shows that it was saved in a way that fails."""
    if line.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return os.fsencode(f"{path} is in UTF-16: save it as UTF-8\n")
    if line.removeprefix(codecs.BOM_UTF8).startswith(b"#!") and line.endswith(b"\r\n"):
        return os.fsencode(f"{path} has CRLF line ends: save it with LF\n")
    return b""


def script_of(argv: Sequence[str]) -> str:
    """Return the path of the file that a command runs, also behind `sh -c`; empty if unknown."""
    return _script(argv)[1]


def read_interpreter(line: bytes) -> None:
    """Read the start of a `#!` line's interpreter, so that a slow disk does not stall the spawn."""
    words = line[2:].split()
    if line.startswith(b"#!") and words:
        first_line(os.fsdecode(words[0]))


def _script(argv: Sequence[str]) -> tuple[int, str]:
    """Return the index of the argument that starts with the program, and the program's path.

    Behind `sh -c`, that argument is a command line; the path is empty unless the line begins with
    one.
    """
    match argv:
        case ["/bin/sh", "-c", line, *rest]:
            # The plugin `script` may wrap a command line in shell code that runs `sh -c "$0"`. The
            # real command line is then the next argument.
            at = 3 if rest and '-c "$0"' in line else 2
            found = _LEADING_PATH.match(argv[at])
            return at, found[1].strip("'") if found else ""
        case _:
            return 0, argv[0]


def first_line(path: str) -> bytes:
    """Return what the kernel reads of an executable file's first line; empty for other paths."""
    if os.path.isfile(path) and os.access(path, os.X_OK):
        with suppress(OSError), open(path, "rb", buffering=_LINE_MAX) as file:
            return file.readline(_LINE_MAX)
    return b""
