"""The command lines that start a stand-in and a launcher of this installation."""

import os
import sys
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from typing import NamedTuple

SOCKET = "/run/serfd-run-as.sock"
"""That of serfd-run-as.socket."""
LOCK_FILE = "/run/serfd-run-as.lock"

_FOLDER = os.path.dirname(os.path.abspath(__file__))
_LIBRARIES = ("tomli", "msgspec", "re2", "pydantic_core")
"""The launcher needs the first always, the second for [from_file], and the others for patterns."""


class Launch(NamedTuple):
    """What the daemon starts: a program itself, or its stand-in."""

    argv: Sequence[str]
    stdin: bytes = b""
    env: Mapping[str, str] = {}


def stand_in_command(place: Sequence[str]) -> list[str]:
    """`place` is a launcher's socket, or a launcher's whole command line."""
    return [sys.executable, "-I", "-S", os.path.join(_FOLDER, "stand_in.py"), *place]


def launcher_command() -> list[str]:
    """Return the start of a launcher's command line; `launcher.main` describes the rest."""
    start = os.path.join(_FOLDER, "start.py")
    return [sys.executable, "-I", "-S", "-X", "utf8", start, ":".join(library_folders())]


def library_folders() -> list[str]:
    """Return the directories in which the launcher finds its libraries."""
    specs = filter(None, map(find_spec, _LIBRARIES))
    packages = (os.path.dirname(spec.origin) for spec in specs if spec.origin)
    return list(dict.fromkeys(map(os.path.dirname, packages)))
