"""`Machine`: the files, users and units that permissions refer to."""

import grp
import os
import pwd
import re
import stat
import subprocess
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from serfd.base.errors import ConfigError

USER = "serfd"
"""The service's user, and its group."""
LINKS_MAX = 40
"""Symbolic links in one path, as in Linux."""

LOCAL_AUTHORITY = "/etc/polkit-1/localauthority"
"""Where polkit up to 0.105 has its `.pkla` files."""
_FIRST_POLKIT_WITH_RULES = 106
_UNIT_DIRS = ("/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system")


class Machine(Struct, eq=False):
    """This machine. With `root`, its files are those below that directory."""

    _root: str = ""
    user: str = USER

    def at(self, path: str) -> str:
        """Return where this process finds an absolute path of the machine."""
        return self._root + path

    def status(self, path: str) -> os.stat_result | None:
        """Return the status of a file or link; None if it is missing or hidden from this user."""
        try:
            return os.lstat(self.at(path))
        except OSError:
            return None

    def resolved(self, path: str) -> str:
        """Return a path without links. Raises ConfigError.

        Only root's links are followed. Otherwise serfd's user could put a link in place of its
        file, and the next installation would give it whatever the link points to.
        """
        done = "/"
        rest = path.split("/")
        links = 0
        while rest:
            step = os.path.normpath(os.path.join(done, rest.pop(0)))
            status = self.status(step)
            if status is None or not stat.S_ISLNK(status.st_mode):
                done = step
                continue
            if status.st_uid not in (0, os.geteuid()):
                raise ConfigError(f"{step} is a link that root does not own; name its target")
            links += 1
            if links > LINKS_MAX:
                raise ConfigError(f"{path} has a loop of links")
            target = os.readlink(self.at(step))
            if target.startswith("/"):
                done = "/"
            rest = target.split("/") + rest
        return done

    def account(self) -> pwd.struct_passwd | None:
        """Return serfd's user, if it exists."""
        with suppress(KeyError):
            return pwd.getpwnam(self.user)
        return None

    def is_only_for_root(self, path: str) -> bool:
        """Whether a file or directory is root's, and serfd's user certainly cannot read it.

        The unit may add the user to any group but root's, and an access list may let it in.
        """
        account = self.account()
        try:
            status = os.stat(self.at(path))
            has_access_list = "system.posix_acl_access" in os.listxattr(self.at(path))
        except OSError:
            return False
        if account is None or account.pw_uid == 0 or status.st_uid != 0 or has_access_list:
            return False
        needed = stat.S_IROTH | (stat.S_IXOTH if stat.S_ISDIR(status.st_mode) else 0)
        may_be_in_group = status.st_gid != 0 or 0 in os.getgrouplist(self.user, account.pw_gid)
        # The shift puts the group's permission bits where those for all others are.
        granted = status.st_mode | (status.st_mode >> 3 if may_be_in_group else 0)
        return granted & needed != needed

    def first_closed(self, path: str) -> str:
        """Return the first directory of a path that serfd's user cannot enter; empty if none.

        A directory with an access list counts as open.
        """
        account = self.account()
        groups = os.getgrouplist(self.user, account.pw_gid) if account else []
        for step in (*reversed(Path(path).parents), Path(path)):
            try:
                status = os.stat(self.at(str(step)))
                has_access_list = "system.posix_acl_access" in os.listxattr(self.at(str(step)))
            except OSError:
                continue
            if account and status.st_uid == account.pw_uid:
                needed = stat.S_IXUSR
            elif status.st_gid in groups:
                needed = stat.S_IXGRP
            else:
                needed = stat.S_IXOTH
            if stat.S_ISDIR(status.st_mode) and not (status.st_mode & needed or has_access_list):
                return str(step)
        return ""

    def has_group(self, name: str) -> bool:
        """Whether a group exists."""
        with suppress(KeyError):
            return bool(grp.getgrnam(name))
        return False

    def has_unit(self, name: str) -> bool:
        """Whether a unit is installed."""
        return any(self.status(f"{folder}/{name}") for folder in _UNIT_DIRS)

    def polkit_without_rules(self) -> str:
        """Return polkit's version if that is too old to read JavaScript rules, or else nothing."""
        try:
            command = [self.at("/usr/bin/pkaction"), "--version"]
            said = subprocess.run(command, capture_output=True, timeout=10, check=False).stdout
        except OSError, subprocess.TimeoutExpired:
            return ""
        found = re.search(rb"version (0\.(\d+))", said)  # after 0.120 came 121
        return found[1].decode() if found and int(found[2]) < _FIRST_POLKIT_WITH_RULES else ""

    def has_pkla_for_user(self) -> bool:
        """Whether the operator has written a `.pkla` file that names serfd's user or its group."""
        identity = re.compile(rf"^Identity=.*unix-\w+:{re.escape(self.user)}(;|\s*$)", re.MULTILINE)
        with suppress(OSError):
            files = Path(self.at(LOCAL_AUTHORITY)).glob("*/*.pkla")
            return any(identity.search(file.read_text(errors="replace")) for file in files)
        return False

    def main_name(self, unit: str) -> str:
        """Return the name by which polkit knows a unit, which differs if this is an alias."""
        for folder in _UNIT_DIRS:
            with suppress(OSError):
                name = os.path.basename(os.readlink(self.at(f"{folder}/{unit}")))
                # An alias is a link to a unit of the same type, other than a template
                # (`x@.service`).
                if os.path.splitext(name)[1] == os.path.splitext(unit)[1] and "@." not in name:
                    return name
        return unit
