"""The kinds of permission that serfd may need beyond its systemd unit, for `serfctl permissions`.

A class with `__post_init__` checks its value when it is made, and raises ValueError.
"""

import re
from typing import TypeAlias

from msgspec import Struct

from serfd.base.text import is_printable

STATE_DIR = "/var/lib/serfd"
"""The service's working directory."""

# The part of RE2's syntax that polkit's JavaScript reads in the same way.
_ESCAPE = r"\\[dDsSwW.*+?()\[\]{}|^$\\/-]"
_PORTABLE = re.compile(
    rf"(?:{_ESCAPE}|\[\^?(?:{_ESCAPE}|[^\\\[\]])+\]|\{{\d+(?:,\d*)?\}}|\(\?:|\((?!\?)"
    r"|[^\\\[\]{}(])*"
)


class Path(Struct, frozen=True):
    """A file or directory to write."""

    path: str
    is_directory: bool = False
    in_place: bool = False
    """Whether the file is only overwritten, which needs no access to its directory."""

    def __post_init__(self) -> None:
        if not is_printable(self.path):
            raise ValueError(f"the path {self.path!r} has a control character")


class Capability(Struct, frozen=True):
    """One of capabilities(7)."""

    name: str

    def __post_init__(self) -> None:
        _expect("CAP_[A-Z_]+", self.name, "a capability like 'CAP_NET_ADMIN'")


class AddressFamily(Struct, frozen=True):
    """A kind of socket."""

    name: str

    def __post_init__(self) -> None:
        _expect("AF_[A-Z0-9_]+", self.name, "an address family like 'AF_PACKET'")


class Group(Struct, frozen=True):
    """A group of users to be a member of."""

    name: str

    def __post_init__(self) -> None:
        _expect(r"\w[\w.@-]*", self.name, "a group's name, of letters, digits and '_.@-'")


class Engine(Struct, frozen=True):
    """The socket of a container engine."""

    socket: str


class Pattern(Struct, frozen=True):
    """The part of a unit's name that varies: a regular expression for all of that part."""

    pattern: str

    def __post_init__(self) -> None:
        if not (self.pattern.isascii() and _PORTABLE.fullmatch(self.pattern)):
            raise ValueError(
                f"polkit would read the pattern {self.pattern!r} differently; write it in ASCII, "
                "without flags and named classes, like '[0-9a-z.]+'"
            )


class UnitVerb(Struct, frozen=True):
    """Something to do to a systemd unit."""

    verb: str
    """The action, such as `reload`, by the name that systemd passes to polkit."""
    name: tuple[str | Pattern, ...]
    """The parts of the unit's name."""


class Obstacle(Struct, frozen=True):
    """Something that serfd needs, and that `serfctl permissions` cannot grant."""

    advice: str
    is_of_command: bool = False
    """Whether a command meets it, which `run_as` would take out of the unit."""


class Influence(Struct, frozen=True):
    """A file that serfd writes, for commands that have `run_as`. It needs no grant."""

    path: str
    user: str


class Unknown(Struct, frozen=True):
    """A program, or a redirection of the shell, whose needs serfd cannot tell."""

    name: str


Permission: TypeAlias = (
    Path | Capability | AddressFamily | Group | Engine | UnitVerb | Obstacle | Influence
)


def _expect(pattern: str, name: str, expected: str) -> None:
    if not re.fullmatch(pattern, name, re.ASCII):
        raise ValueError(f"found {name!r}, expected {expected}")
