"""Finds out whether other users can change code that this process is about to run.

serfd refuses a plugin in `drop_in_dir` if they can, since they could then run code as serfd's user.
The launcher of `run_as` asks the same about all that it reads and runs, at each run.
"""

import errno
import grp
import os
import pwd
import shlex
import stat
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
lazy from pathlib import Path

from serfd.base.user_files import user_name
lazy from serfd.system.storage.mounts import Mounts

LINKS_MAX = 40
"""The most symbolic links in one path, as in Linux."""
ACCESS_LIST = "system.posix_acl_access"


def other_writers(path: "Path") -> str:
    """Return which other user can change a file or a folder, and the command that ends this.

    The result is empty if only root and this process's user can. All files in a folder count, and
    so do the directories above the path, where it could be replaced. A container's read-only volume
    is safe, whatever its owners and modes. Raises OSError.
    """
    return OtherWriters().of(str(path.absolute()), with_contents=True)


class OtherWriters:
    """Examines each file and directory once, however many paths lead through it."""

    def __init__(self, trusted_user: int = 0) -> None:
        """Trust this user, besides root and this process's own."""
        # In a container, the owner of `/` may have another number than 0.
        self._trusted_users = {0, os.geteuid(), os.stat("/").st_uid, trusted_user}
        self._passed: dict[tuple[str, bool], str] = {}
        self._shared_groups: dict[int, bool] = {}

    def of(self, path: str, *, with_contents: bool = False) -> str:
        """Return what `other_writers` does for an absolute path. Raises OSError."""
        return next(filter(None, self._verdicts(path, with_contents=with_contents)), "")

    def _verdicts(self, path: str, *, with_contents: bool) -> Iterator[str]:
        """Yield who else can change each thing on the way to `path` and in it; "" for nobody."""
        *_, folder = passed(os.path.dirname(path))
        links = [path]
        targets = list[str]()
        seen = set[str]()
        while links or targets:
            if not targets:
                *above, real = passed(links.pop())
                # Others cannot replace an entry of a sticky directory, such as /tmp, but they can
                # add one. So the path's own folder must not be open to them.
                yield from (self._on_the_way(each, may_be_sticky=each != folder) for each in above)
                targets.append(real)
            target = targets.pop()
            if target in seen:
                continue
            seen.add(target)
            try:
                status = os.lstat(target)
            except FileNotFoundError, PermissionError:  # just removed, or we cannot run it
                continue
            yield self.of_entry(target, status, may_be_sticky=False)
            if with_contents and stat.S_ISDIR(status.st_mode):
                # Root's __pycache__ may be closed to us. Editors' locks are links to nowhere.
                with suppress(PermissionError), os.scandir(target) as entries:
                    for entry in entries:
                        if not entry.is_symlink():
                            targets.append(entry.path)
                        elif os.path.exists(entry.path):
                            links.append(entry.path)

    def _on_the_way(self, path: str, *, may_be_sticky: bool) -> str:
        key = path, may_be_sticky
        if key not in self._passed:
            self._passed[key] = self.of_entry(path, os.lstat(path), may_be_sticky=may_be_sticky)
        return self._passed[key]

    def of_entry(self, path: str, status: os.stat_result, *, may_be_sticky: bool) -> str:
        """Judge one file by its owner and mode, and if those admit others, also by its mount."""
        why = self._writers_by_mode(path, status, may_be_sticky=may_be_sticky)
        # systemd sets INVOCATION_ID for its services. There, ProtectSystem= makes mounts read-only
        # for the service alone, so a read-only mount says nothing about other users.
        if not why or "INVOCATION_ID" in os.environ:
            return why
        mount = self._mounts.of(Path(path))
        if mount is None:
            return why
        is_volume = mount.point != Path("/")
        if not mount.is_read_only:
            can_seal = is_volume and mount.point == Path(path)
            return f"{why}, or in a container, mount that volume read-only" if can_seal else why
        if not is_volume:  # perhaps a sandbox's view of a system that others can write
            return f"{why} where that file system is writable, such as in the image's build"
        # The volume is read-only here, but the same file may also be mounted writable at another
        # path. That counts unless a directory above that path keeps other users out.
        for other in self._mounts.writable_paths(Path(path), mount):
            if not any(map(self._keeps_others_out, reversed(other.parents))):
                return self._writers_by_mode(str(other), status, may_be_sticky=may_be_sticky)
        return ""

    @cached_property
    def _mounts(self) -> "Mounts":
        return Mounts()

    def _keeps_others_out(self, directory: "Path") -> bool:
        """Whether only trusted users can reach what lies below a directory."""
        try:
            status = directory.stat()
        except OSError:  # it may be closed to this process, yet open to others
            return False
        mode = status.st_mode
        if status.st_uid not in self._trusted_users or mode & stat.S_IXOTH:
            return False
        return not (mode & stat.S_IXGRP and self._is_shared(str(directory), status.st_gid))

    def _writers_by_mode(self, path: str, status: os.stat_result, *, may_be_sticky: bool) -> str:
        mode = status.st_mode
        if status.st_uid not in self._trusted_users:
            owner = user_name(status.st_uid)
            return f"{path} belongs to the user {owner}; run chown -h root {shlex.quote(path)}"
        if stat.S_ISLNK(mode) or (may_be_sticky and mode & stat.S_ISVTX):
            return ""
        if mode & stat.S_IWOTH or (mode & stat.S_IWGRP and self._is_shared(path, status.st_gid)):
            if mode & stat.S_ISVTX and stat.S_ISDIR(mode):
                return f"{path} is writable by others; choose another directory"
            return f"{path} is writable by others; run chmod go-w {shlex.quote(path)}"
        return ""

    def _is_shared(self, path: str, group: int) -> bool:
        """Whether the permissions of a file's group reach a user who is not trusted.

        Many systems give each user a group of their own, and make new files writable for it.
        """
        with suppress(OSError):
            if ACCESS_LIST in os.listxattr(path):  # the group's bits stand for all its entries
                return True
        if group not in self._shared_groups:
            members = _members_of(group)
            # A group without known members may get them from a directory service.
            self._shared_groups[group] = not members or not members <= self._trusted_users
        return self._shared_groups[group]


def passed(path: str) -> Iterator[str]:
    """Yield each directory and link that the kernel passes to open a path, and last its target."""
    place = "/"
    parts = parts_of(path)
    links = 0
    while parts:
        entry = os.path.normpath(os.path.join(place, parts.pop(0)))
        if not os.path.islink(entry):
            place = entry
        else:
            links += 1
            if links > LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            parts[:0] = parts_of(os.readlink(entry))
        if parts:
            yield entry
    yield place


def parts_of(path: str) -> list[str]:
    """Return the names in a path, after a `/` if it is absolute."""
    names = [name for name in path.split("/") if name not in ("", ".")]
    return ["/", *names] if path.startswith("/") else names


def _members_of(group: int) -> set[int]:
    """Return the users in a group; none if the group or one of its members is unknown."""
    try:
        members = {pwd.getpwnam(name).pw_uid for name in grp.getgrgid(group).gr_mem}
    except KeyError:
        return set()
    return members | {user.pw_uid for user in pwd.getpwall() if user.pw_gid == group}
