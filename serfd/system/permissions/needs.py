"""`Needs`, to which plugins declare what they need."""

import os
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from msgspec.structs import replace

from serfd.system.permissions.kinds import (
    STATE_DIR,
    AddressFamily,
    Capability,
    Engine,
    Group,
    Obstacle,
    Path,
    Permission,
    Unknown,
)
lazy from serfd.system.permissions.commands import needs_of

_FIRST_OPEN_PORT = 1024
"""The lowest port at which a process may listen without a capability."""

Reasons: TypeAlias = dict[Permission | Unknown, list[str]]
"""Permissions, and programs whose needs are unknown, each with the reasons for it."""


class Needs:
    """Collects what a plugin needs under systemd, for `serfctl permissions`.

    Each `reason` continues a sentence that starts with the plugin's table: `"reloads the proxy"`.
    It is written to files that all users can read. A method raises ValueError for an invalid name.
    """

    def __init__(self, table: str, reasons: Reasons) -> None:
        self._table = table
        self._reasons = reasons

    def file(self, path: str, reason: str, *, in_place: bool = False) -> None:
        """Replace a file by renaming another one; or with `in_place`, only overwrite it."""
        self._add(Path(_absolute(path), in_place=in_place), reason)

    def directory(self, path: str, reason: str) -> None:
        """Create and delete files in a directory."""
        self._add(Path(_absolute(path), is_directory=True), reason)

    def run(
        self, command: str | Sequence[str], reason: str, *, arguments: Mapping[str, str] = {}
    ) -> None:
        """Run a program, or a line for the shell. Its calls of `systemctl` need a polkit rule.

        `arguments` has a regular expression for each `{NAME}` in the name of a unit.
        """
        for permission in needs_of(command, arguments):
            is_obstacle = isinstance(permission, Obstacle)
            self._add(
                replace(permission, is_of_command=True) if is_obstacle else permission, reason
            )

    def listen(self, address: str, reason: str, *, group: str = "") -> None:
        """Listen at `HOST:PORT`, or at `unix:PATH`, whose socket is given to `group`."""
        port = address.rpartition("]")[2].partition(":")[2]
        if address.startswith("unix:"):
            self.directory(os.path.dirname(address.removeprefix("unix:")), reason)
            if group:
                self.group(group, reason)
        elif port.isdecimal() and 0 < int(port) < _FIRST_OPEN_PORT:
            self.capability("CAP_NET_BIND_SERVICE", reason)

    def capability(self, name: str, reason: str) -> None:
        """Have a capability, such as `CAP_NET_ADMIN`. The programs that serfd starts inherit it."""
        self._add(Capability(name), reason)

    def address_family(self, name: str, reason: str) -> None:
        """Open sockets other than IP, unix and netlink, such as `AF_PACKET`."""
        self._add(AddressFamily(name), reason)

    def group(self, name: str, reason: str) -> None:
        """Be a member of a group."""
        self._add(Group(name), reason)

    def container_engine(self, socket: str, reason: str) -> None:
        """Connect to the unix socket of Docker or Podman."""
        self._add(Engine(socket), reason)

    def _add(self, permission: Permission | Unknown, reason: str) -> None:
        self._reasons.setdefault(permission, []).append(f"{self._table} {reason}")


def _absolute(path: str) -> str:
    # `join` leaves an absolute path as it is, and puts a relative one below `STATE_DIR`.
    return os.path.join(STATE_DIR, path)
