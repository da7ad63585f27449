"""Hides the arguments of a command in its output, since programs tend to quote them."""

import re
import shlex
from contextlib import suppress
from urllib.parse import unquote

from serfd.config.redaction import HIDDEN, URL, program_of, public_command, redacted
from serfd.system.subprocesses.script_path import script_path_of

SECRET_MIN = 4
"""Characters from which an argument, or a part of one, is hidden in a program's output."""
_PARTS = [
    re.compile(rf"""(?:(?<=\s)-\w)?([^\s'"=:,;@&{operators}]{{{SECRET_MIN},}})""")
    for operators in ("", "|<>()`")
]
"""Their groups match each part of a command that may be a secret, as in `-pWORD` or `A=WORD`.
A shell's operator may end a secret, or belong to one in quotes, so there is a pattern for each."""
_AFTER_HOST = re.compile(r"""(?<![^\s'"=])[^\s/'"=]*[\w}](/\S+)""")
"""Its group matches the path of a URL without a scheme, as in `host/PATH` or `$BASE/PATH`."""
_URL_PARTS = re.compile(rf"[\w.~-]{{{SECRET_MIN},}}")
"""Matches each part of a URL that may be a secret, such as a segment of its path."""


def without_arguments(output: str, command: str) -> str:
    """Return a command line's output without its arguments, if those show a sign of a secret."""
    if public_command(command) == command:
        return output
    rest = command.replace(redacted(script_path_of(command)), "", 1)
    words = []
    with suppress(ValueError):  # the quotes are not balanced
        words = shlex.split(rest)  # without quotes and backslashes, as the program gets them
    arguments = {word for word in words if len(word) >= SECRET_MIN}
    text = " ".join([rest, *words])
    for pattern in _PARTS:
        arguments.update(pattern.findall(text))
    # Of a URL, the login and the path may be secret, but not the host.
    private = [login + path for login, _, path in URL.findall(text)]
    for url_part in (*private, *_AFTER_HOST.findall(text)):
        arguments.update(_URL_PARTS.findall(unquote(url_part)))
    arguments -= {program_of(command), "http", "https"}
    for secret in sorted(arguments, key=lambda text: (-len(text), text)):
        output = output.replace(secret, HIDDEN)
    return output
