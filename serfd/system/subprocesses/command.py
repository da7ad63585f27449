"""Commands as settings give them."""

import shlex
from collections.abc import Sequence


def argv_of(command: str | Sequence[str], path: str | None = None) -> Sequence[str]:
    """Return the program and its arguments; `path` takes the place of each `{}`."""
    if isinstance(command, str):
        command = ("/bin/sh", "-c", command)
        path = path and shlex.quote(path)
    return command if path is None else [part.replace("{}", path) for part in command]
