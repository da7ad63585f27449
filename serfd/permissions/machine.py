"""`Machine`: the files, users and units that permissions refer to."""

import grp
import os
import pwd
import stat
from contextlib import suppress

from serfd.errors import ConfigError

USER = "serfd"
"""The service's user, and its group."""
LINKS_MAX = 40
"""Symbolic links in one path, as in Linux."""

_UNIT_DIRS = ("/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system")


class Machine:
    """This machine. With `root`, its files are those below that directory."""

    def __init__(self, root: str = "", user: str = USER) -> None:
        self._root = root
        self.user = user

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
        done, rest, links = "/", path.split("/"), 0
        while rest:
            step = os.path.normpath(os.path.join(done, rest.pop(0)))
            status = self.status(step)
            if status is None or not stat.S_ISLNK(status.st_mode):
                done = step
                continue
            if status.st_uid not in (0, os.geteuid()):
                raise ConfigError(f"{step} is a link that root does not own; name its target")
            if (links := links + 1) > LINKS_MAX:
                raise ConfigError(f"{path} has a loop of links")
            target = os.readlink(self.at(step))
            done, rest = "/" if target.startswith("/") else done, target.split("/") + rest
        return done

    def account(self) -> pwd.struct_passwd | None:
        """Return serfd's user, if it exists."""
        with suppress(KeyError):
            return pwd.getpwnam(self.user)
        return None

    def has_group(self, name: str) -> bool:
        """Whether a group exists."""
        with suppress(KeyError):
            return bool(grp.getgrnam(name))
        return False

    def has_unit(self, name: str) -> bool:
        """Whether a unit is installed."""
        return any(self.status(f"{folder}/{name}") for folder in _UNIT_DIRS)

    def main_name(self, unit: str) -> str:
        """Return the name by which polkit knows a unit, which differs if this is an alias."""
        for folder in _UNIT_DIRS:
            with suppress(OSError):
                name = os.path.basename(os.readlink(self.at(f"{folder}/{unit}")))
                if os.path.splitext(name)[1] == os.path.splitext(unit)[1] and "@." not in name:
                    return name
        return unit
