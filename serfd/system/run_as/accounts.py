"""The two users that a launcher deals with: the daemon's, and the program's."""

import _socket as socket
import os
import pwd
from collections.abc import Set
from typing import NamedTuple

from serfd.system.run_as.refusal import Refusal

_SO_PEERGROUPS = 59
_GROUPS_SIZE_MAX = 1024
"""Bytes; the most that Python's `getsockopt` returns."""


class DaemonUser(NamedTuple):
    """The user that the launcher distrusts."""

    name: str
    uid: int
    groups: Set[int]


def daemon_user(name: str, link: socket.socket) -> DaemonUser:
    """Return the daemon's user, if that user or root has made the connection. Raises Refusal."""
    account = account_of(name)
    groups = set(os.getgrouplist(name, account.pw_gid))
    _, uid, gid = memoryview(link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)).cast("I")
    if uid == account.pw_uid:  # its unit may have given it further groups
        listed = link.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _GROUPS_SIZE_MAX)
        groups |= {gid, *memoryview(listed).cast("I")}
    elif uid != 0:
        raise Refusal(f"only {name} and root may use the launcher, not the user {uid}")
    return DaemonUser(name, account.pw_uid, groups)


def program_user(name: str, daemon: DaemonUser) -> pwd.struct_passwd:
    """Return the user that `run_as` names. Raises Refusal."""
    account = account_of(name)
    if account.pw_uid == daemon.uid != 0:
        raise Refusal(
            f"{name} is the daemon's user, who could then take the program over and leave the "
            "sandbox; remove run_as, or name another user"
        )
    return account


def account_of(name: str) -> pwd.struct_passwd:
    """Raises Refusal."""
    try:
        return pwd.getpwnam(name)
    except KeyError, ValueError:
        raise Refusal(f"there is no user {name!r}; create it, or name another one") from None
