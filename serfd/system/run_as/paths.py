"""`Paths`: refuses files that somebody could have changed who is not to have a say in what runs.

For the configuration, the installation and a command's program, that is a guarantee. For the other
paths in a command it only catches mistakes: nobody can tell which files a program will read.
"""

import errno
import os
import pwd
import re
import stat
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from serfd.system.permissions.shell_words import split_line
from serfd.system.run_as.accounts import DaemonUser
from serfd.system.run_as.programs_in import PATH, programs_in, with_home
from serfd.system.run_as.refusal import Refusal
from serfd.system.storage.other_writers import ACCESS_LIST, LINKS_MAX, OtherWriters, parts_of
from serfd.system.subprocesses.shebang import first_line

_NAMED_PATH = re.compile(r"(?:(?<![\w/.})~*])(?<!unix:)|(?<=\s-\w))(?:/(?!/)|~(?=\w))[\w./+@%-]+")
"""Finds what looks like an absolute path, as in `--file=PATH` and `-fPATH`, but not in a URL."""
_CLOSED_TO_DAEMON = ("/tmp", "/var/tmp", "/run/lock")
"""Everybody may add files there, but the daemon's unit hides the first two, and seals the third."""
_LEADS_NOWHERE = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.ELOOP, errno.EINVAL)
"""The last is for a link that has just been replaced."""
# The entries of an access control list, as in acl(5).
_ACL_USER = 0x02
_ACL_OWNING_GROUP = 0x04
_ACL_GROUP = 0x08
_ACL_HEADER_SIZE = 4
_ACL_ENTRY_SIZE = 8


class _Step(NamedTuple):
    """A directory, link or file on the way along a path."""

    path: str
    status: os.stat_result | None
    """None if it is missing."""


class Paths:
    """The methods raise Refusal, whose message has the fix."""

    def __init__(self, daemon: DaemonUser) -> None:
        self._daemon = daemon
        self._others_than_root = OtherWriters()

    def roots_own(self, path: str) -> str:
        """Return an absolute path, if only root can change what it leads to."""
        self._check_owned(path, self._others_than_root)
        return path

    def check_installation(self) -> None:
        """Check Python, and each file of which this process has run code."""
        modules = [vars(module) for module in sys.modules.values()]
        sources = {module["__file__"] for module in modules if module.get("__file__")}
        folders = {os.path.dirname(source) for source in sources}
        caches = {os.path.join(folder, "__pycache__") for folder in folders}
        environment = os.path.join(sys.prefix, "pyvenv.cfg")
        for path in sorted({sys.executable, environment, *sys.path}):
            self.roots_own(path)
        for folder in sorted(folders):
            self.roots_own(folder)
        # All directories above these are root's, so root's own files need no walk from the top.
        compiled = {module.__spec__.cached for module in sys.modules.values() if module.__spec__}
        for path in sorted(filter(None, {*sources, *caches, *compiled})):
            with suppress(FileNotFoundError):
                status = os.lstat(path)
                if status.st_uid or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                    self.roots_own(path)

    def check_command(
        self,
        words: Sequence[str],
        user: pwd.struct_passwd,
        *,
        generated: Collection[str] = (),
        naming: Sequence[str] | None = None,
    ) -> None:
        """Check a command's programs, and the other paths in it.

        Args:
            words: the program and its arguments.
            user: who runs it.
            generated: the daemon's paths that it may name.
            naming: the words in which to look for other paths; by default, all.
        """
        others = OtherWriters(user.pw_uid)
        for path in user.pw_dir, *PATH.split(":"):  # it finds files there that it does not name
            self._check_not_daemons(os.path.join("/", path))
        texts = [with_home(word, user.pw_dir) for word in (words if naming is None else naming)]
        for program in programs_in(words, user):
            self._check_owned(program, others, is_program=True)
            line = first_line(program)
            if line.startswith(b"#!"):
                texts.append(os.fsdecode(line))
        for path in _named_paths(texts):
            if os.path.normpath(path) in generated:
                continue
            try:
                self._check_not_daemons(path)
            except Refusal as refusal:
                refusal.named_path = path
                raise

    def check_folder(self, path: str, user: pwd.struct_passwd) -> None:
        """Check a directory whose files are a user's programs."""
        self._check_owned(path, OtherWriters(user.pw_uid))

    def behind_roots_links(self, path: str) -> str:
        """Return the real path of a file that may be the daemon's. Raises OSError too."""
        is_fixed = True
        steps = _walk(path)
        for step, status in steps:
            if status is None:
                break
            if stat.S_ISLNK(status.st_mode) and (status.st_uid or not is_fixed):
                raise Refusal(
                    f"{step} is a link that others than root can change; "
                    "remove it, or name the real file as target"
                )
            is_fixed = is_fixed and not self._may_daemon_write(step, status, may_be_sticky=True)
        return steps[-1].path

    def _check_owned(self, path: str, others: OtherWriters, *, is_program: bool = False) -> None:
        try:
            steps = _walk(path)
        except OSError as error:
            raise Refusal(f"cannot examine a file or a program: {error.strerror}") from None
        except ValueError:
            raise Refusal("the path of a file or a program has a NUL character") from None
        last = steps[-1].status
        if is_program and last and (stat.S_ISDIR(last.st_mode) or stat.S_ISCHR(last.st_mode)):
            steps[-1] = _Step(steps[-1].path, None)  # it cannot run, unless somebody replaces it
        for (step, status), following in zip(steps, [*steps[1:], None], strict=True):
            if status is None:
                return
            # In a directory like /tmp, others can add a missing entry, or a hard link to any file.
            entry = following.status if following else None
            may_be_sticky = entry is not None and stat.S_ISDIR(entry.st_mode)
            why = others.of_entry(step, status, may_be_sticky=may_be_sticky)
            # Above the target, the advice must not be to take /var/lib/serfd from the daemon.
            if following or not why:
                self._check_step(step, status, may_be_sticky=True)
            if why:
                raise Refusal(why)

    def _check_not_daemons(self, path: str) -> None:
        """Refuse a path that the daemon's user could fill or redirect."""
        with suppress(OSError, ValueError):  # such as a network's disk that is closed to root
            steps = _walk(path)
            for (step, status), following in zip(steps, [*steps[1:], None], strict=True):
                # /dev/stdout leads to /proc, and is not the program's here.
                if status is None or step.startswith("/proc/"):
                    return
                is_safe = following is not None and following.status is not None
                self._check_step(step, status, may_be_sticky=is_safe or step in _CLOSED_TO_DAEMON)

    def _check_step(self, step: str, status: os.stat_result, *, may_be_sticky: bool) -> None:
        # The rest of the path is a piece of a command line, and so stays out of the log.
        if self._may_daemon_write(step, status, may_be_sticky=may_be_sticky):
            raise Refusal(
                f"the user {self._daemon.name} can write to {step}, on which this table relies; "
                "choose another place, or let only root write there"
            )

    def _may_daemon_write(self, path: str, status: os.stat_result, *, may_be_sticky: bool) -> bool:
        mode = status.st_mode
        if self._daemon.uid == 0:
            return False
        if status.st_uid == self._daemon.uid:
            return True
        if not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            return False
        if mode & stat.S_IWOTH:
            return not (may_be_sticky and stat.S_ISDIR(mode) and mode & stat.S_ISVTX)
        # With an access control list, the group's bits limit all its entries.
        return bool(mode & stat.S_IWGRP) and self._is_daemon_listed(path, status.st_gid)

    def _is_daemon_listed(self, path: str, owning_group: int) -> bool:
        """Whether a file's group or its access control list lets the daemon's user write."""
        groups = self._daemon.groups
        try:
            entries = os.getxattr(path, ACCESS_LIST)
        except OSError:
            return owning_group in groups
        for at in range(_ACL_HEADER_SIZE, len(entries), _ACL_ENTRY_SIZE):
            tag = int.from_bytes(entries[at : at + 2], "little")
            may_write = entries[at + 2] & os.W_OK
            named = int.from_bytes(entries[at + 4 : at + 8], "little")
            is_daemon = {
                _ACL_USER: named == self._daemon.uid,
                _ACL_OWNING_GROUP: owning_group in groups,
                _ACL_GROUP: named in groups,
            }
            if may_write and is_daemon.get(tag):
                return True
        return False


def _walk(path: str) -> list[_Step]:
    """Return the steps that the kernel takes to open a path; the last is its target, or missing.

    Each step is examined once, so a verdict never mixes two states of a file that comes and goes.
    Raises OSError.
    """
    steps: list[_Step] = []
    place = "/"
    parts = parts_of(path)
    links = 0
    while parts:
        entry = os.path.normpath(os.path.join(place, parts.pop(0)))
        try:
            status = os.lstat(entry)
            leads_to = os.readlink(entry) if stat.S_ISLNK(status.st_mode) else ""
        except OSError as error:
            if error.errno not in _LEADS_NOWHERE:
                raise
            status, leads_to = None, ""
        if status is None or links > LINKS_MAX:
            return [*steps, _Step(os.path.normpath(os.path.join(entry, *parts)), None)]
        steps.append(_Step(entry, status))
        if leads_to:
            links += 1
            # A relative link leads on from its directory, which thus precedes the next step again.
            parts[:0] = parts_of(leads_to) if leads_to[0] == "/" else [".", *parts_of(leads_to)]
        else:
            place = entry
    return steps


def _named_paths(texts: Sequence[str]) -> Iterator[str]:
    """Yield the absolute paths in a command's words, some of which may be lines for a shell."""
    for text in texts:
        commands, written = split_line(text)
        quoted = [word for words in (*commands, written, [text]) for word in words]
        yield from (word for word in quoted if word.startswith("/") and " " in word)
        for path in map(os.path.expanduser, _NAMED_PATH.findall(f" {text}")):
            if path.startswith("/"):
                yield path
