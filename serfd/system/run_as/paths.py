"""`Paths`: refuses files that somebody could have changed who is not to have a say in what runs.

For the configuration, the installation and a command's program, that is a guarantee. For the other
paths in a command it only catches mistakes: nobody can tell which files a program will read.
"""

import os
import pwd
import re
import stat
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from serfd.system.permissions.shell_words import line_for_shell, split_line, unwrapped
from serfd.system.run_as.accounts import DaemonUser
from serfd.system.run_as.refusal import Refusal
from serfd.system.storage.other_writers import ACCESS_LIST, OtherWriters, passed
from serfd.system.subprocesses.shebang import first_line

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""That of the programs."""

_NAMED_PATH = re.compile(r"(?:(?<![\w/.})~*])(?<!unix:)|(?<=\s-\w))(?:/(?!/)|~(?=\w))[\w./+@%-]+")
"""Finds what looks like an absolute path, as in `--file=PATH` and `-fPATH`, but not in a URL."""
_SHELL = re.compile(r"(ba|da|k|z)?sh")
_INTERPRETER = re.compile(r"(ba|da|k|z)?sh|\.|source|(python|perl|ruby|node|php)[\d.]*")
_NOT_LITERAL = re.compile(r"[$`*?{]")
# The entries of an access control list, as in acl(5).
_ACL_USER = 0x02
_ACL_OWNING_GROUP = 0x04
_ACL_GROUP = 0x08
_ACL_HEADER_SIZE = 4
_ACL_ENTRY_SIZE = 8


class Paths:
    """The methods raise Refusal, whose message has the fix."""

    def __init__(self, daemon: DaemonUser) -> None:
        self._daemon = daemon
        self._others_than_root = OtherWriters()
        self._safe_from_daemon: set[str] = set()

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
        for path in sorted(filter(os.path.exists, {sys.executable, environment, *sys.path})):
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
        self, words: Sequence[str], user: pwd.struct_passwd, generated: Collection[str] = ()
    ) -> None:
        """Check a command as root has written it. It may name the `generated` paths."""
        others = OtherWriters(user.pw_uid)
        for path in user.pw_dir, *PATH.split(":"):  # it finds files there that it does not name
            self._check_not_daemons(os.path.join("/", path))
        texts = list(words)
        for program in _programs(words, os.path.join("/", user.pw_dir)):
            self._check_owned(program, others)
            line = first_line(program)
            if line.startswith(b"#!"):
                texts.append(os.fsdecode(line))
        for path in _named_paths(texts):
            if os.path.normpath(path) not in generated:
                self._check_not_daemons(path)

    def check_folder(self, path: str, user: pwd.struct_passwd) -> None:
        """Check a directory whose files are a user's programs."""
        self._check_owned(path, OtherWriters(user.pw_uid))

    def _check_owned(self, path: str, others: OtherWriters) -> None:
        # First, or the advice would be to take a directory such as /var/lib/serfd from the daemon.
        self._check_not_daemons(path, only_above=True)
        try:
            *above, target = passed(path)
            # Whoever could create a missing file could also change it.
            there = [each for each in (*above, target) if os.path.lexists(each)]
            found = path if there[-1] == target else there[-1]
            # With the slash, a directory is its own folder, and so may lie in one like /tmp.
            why = others.of(f"{found}/" if os.path.isdir(found) else found)
        except OSError as error:
            why = f"cannot examine {path}: {error.strerror}"
        if why:
            raise Refusal(why)
        self._check_not_daemons(path)

    def _check_not_daemons(self, path: str, *, only_above: bool = False) -> None:
        """Refuse a path that the daemon's user could fill or redirect."""
        if self._daemon.uid == 0:
            return
        # A path that is too long, or a loop of links, leads nowhere.
        with suppress(OSError, ValueError):
            *above, target = passed(path)
            for step in above if only_above else (*above, target):
                if step.startswith("/proc/"):  # as for /dev/stdout, which is not the program's here
                    return
                if step not in self._safe_from_daemon and self._may_daemon_write(step):
                    raise Refusal(
                        f"the user {self._daemon.name} can write to {step}, and so change {path}; "
                        "choose another place, or let only root write there"
                    )
                self._safe_from_daemon.add(step)

    def _may_daemon_write(self, path: str) -> bool:
        try:
            status = os.lstat(path)
        except FileNotFoundError, NotADirectoryError:
            return False
        mode = status.st_mode
        if status.st_uid == self._daemon.uid:
            return True
        if not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            return False
        # The daemon has a /tmp of its own, and nobody can replace another's file in such a place.
        if mode & stat.S_IWOTH:
            return not (stat.S_ISDIR(mode) and mode & stat.S_ISVTX)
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


def _programs(words: Sequence[str], folder: str) -> Iterator[str]:
    """Yield the path of each file whose code a command plainly runs, if it starts in `folder`."""
    command = unwrapped(words)
    if words and command[:1] != [words[0]] and "=" not in words[0]:
        yield from _located(words[0], folder)  # a wrapper such as env
    if not command:
        return
    program, *arguments = command
    yield from _located(program, folder)
    name = os.path.basename(program)
    line = line_for_shell(arguments) if _SHELL.fullmatch(name) else None
    if line is not None:
        for inner in split_line(line)[0]:
            yield from _programs(inner, folder)
            if inner[:1] == ["cd"] and len(inner) == 2:
                folder = os.path.join(folder, inner[1])
    elif _INTERPRETER.fullmatch(name) and arguments and not arguments[0].startswith("-"):
        yield from _located(os.path.join(folder, arguments[0]), folder)


def _located(name: str, folder: str) -> list[str]:
    """Return the file that a shell would run for a word; nothing if the word does not tell."""
    if "/" in name:
        found = [os.path.join(folder, name)]
    else:  # a name that is nowhere may be one of the shell's own commands
        in_path = (os.path.join(place, name) for place in PATH.split(":"))
        found = list(filter(os.path.isfile, in_path))[:1]
    return [path for path in found if os.path.lexists(path) or not _NOT_LITERAL.search(path)]


def _named_paths(texts: Sequence[str]) -> Iterator[str]:
    """Yield the absolute paths in a command's words, some of which may be lines for a shell."""
    for text in texts:
        commands, written = split_line(text)
        quoted = [word for words in (*commands, written, [text]) for word in words]
        yield from (word for word in quoted if word.startswith("/") and " " in word)
        for path in map(os.path.expanduser, _NAMED_PATH.findall(f" {text}")):
            if path.startswith("/"):
                yield path
