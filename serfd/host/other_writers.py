"""Finds out whether other users can change code that this process is about to run."""

import errno
import grp
import os
import pwd
import shlex
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_LINKS_MAX = 40
"""The most symbolic links in one path, as in Linux."""
_ACCESS_LIST = "system.posix_acl_access"


def other_writers(path: Path) -> str:
    """Return which other user can change a file or a folder, and the command that ends this.

    The result is empty if only root and this process's user can. All files in a folder count, and
    so do the directories above the path, where it could be replaced. Raises OSError.
    """
    # In a container, the owner of `/` may have another number than 0.
    trusted = {0, os.geteuid(), os.stat("/").st_uid}
    folder = Path(os.path.realpath(path.parent))
    waiting, seen = [path.absolute()], set[Path]()
    while waiting:
        *above, real = _passed(waiting.pop())
        # Others cannot replace an entry of a sticky directory, such as /tmp, but they can add one.
        for each in (*above, real):
            if why := _writers(each, trusted, may_be_sticky=each not in (real, folder)):
                return why
        if real not in seen and real.is_dir():
            seen.add(real)
            # Editors' locks are links that lead nowhere. Root's __pycache__ may be closed to us.
            with suppress(PermissionError):
                waiting += [each for each in real.iterdir() if each.exists()]
    return ""


def _passed(path: Path) -> Iterator[Path]:
    """Yield each directory and link that the kernel passes to open a path, and last its target."""
    place, parts, links = Path("/"), list(path.parts), 0
    while parts:
        entry = Path(os.path.normpath(place / parts.pop(0)))
        if not entry.is_symlink():
            place = entry
        elif (links := links + 1) > _LINKS_MAX:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
        else:
            parts[:0] = entry.readlink().parts
        if parts:
            yield entry
    yield place


def _writers(path: Path, trusted: set[int], *, may_be_sticky: bool) -> str:
    status, quoted = path.lstat(), shlex.quote(str(path))
    mode = status.st_mode
    if status.st_uid not in trusted:
        return f"{path} belongs to {_user_name(status.st_uid)}: type chown -h root {quoted}"
    if stat.S_ISLNK(mode) or (may_be_sticky and mode & stat.S_ISVTX):
        return ""
    if mode & stat.S_IWOTH or (mode & stat.S_IWGRP and _is_shared(path, status.st_gid, trusted)):
        return f"other users can write to {path}: type chmod go-w {quoted}"
    return ""


def _is_shared(path: Path, group: int, trusted: set[int]) -> bool:
    """Whether the permissions of a file's group reach a user who is not trusted.

    Many systems give each user a group of their own, and make new files writable for it.
    """
    with suppress(OSError):
        if _ACCESS_LIST in os.listxattr(path):  # the group's bits then stand for all its entries
            return True
    try:
        members = {pwd.getpwnam(name).pw_uid for name in grp.getgrgid(group).gr_mem}
    except KeyError:
        return True
    members |= {user.pw_uid for user in pwd.getpwall() if user.pw_gid == group}
    # A group without known members may get them from a directory service.
    return not members or not members <= trusted


def _user_name(user: int) -> str:
    try:
        return f"the user {pwd.getpwuid(user).pw_name}"
    except KeyError:
        return f"the user {user}"
