"""Finds the files whose code a command plainly runs.

This only catches mistakes. Where a word does not tell which file it is, nothing is found.
"""

import os
import pwd
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from serfd.system.permissions.shell_words import (
    line_for_shell,
    plain_lines,
    split_command,
    split_line,
    split_with_parentheses,
    unwrapped,
)
from serfd.system.subprocesses.shebang import first_line

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""That of the programs."""

_SHELL = re.compile(r"(ba|da|k|z)?sh")
_INTERPRETERS = {
    r"(ba|da|k|z)?sh": r"[-+][a-rt-zA-Z]+|--[a-z]*|pipefail|errexit|nounset|xtrace",
    r"python[\d.]*": r"-[bBEIOPqsSu]+|--",
    r"\.|source|(perl|ruby|node|php)[\d.]*": r"-[wWT]+|--",
}
"""By a program's name, the options that may precede the file that it runs."""
_NOT_LITERAL = re.compile(r"[$`*?{]")
_HOME = re.compile(r"(?<![^\s=:])~(?![^/\s:;])|\$HOME\b|\$\{HOME\}")
_ASSIGNMENT = re.compile(r"[^/=]+=")
_NESTING_MAX = 8
"""A `#!` line may name its own file."""


class _Place(NamedTuple):
    """Where a command runs."""

    home: str
    folder: str
    search: str = PATH
    is_in_shell: bool = False
    nesting: int = 0


def programs_in(words: Sequence[str], user: pwd.struct_passwd) -> Iterator[str]:
    """Yield each file's absolute path, and only then read its `#!` line."""
    return _of_command(words, _start(user))


def name_for_log(words: Sequence[str], user: pwd.struct_passwd) -> str:
    """Return the program of a script's file or line. A word that is no program may be secret."""
    commands = split_line(plain_lines(words[-1])[0])[0] if len(words) > 1 else [list(words)]
    for command in filter(None, map(unwrapped, commands)):
        files = _located(command[0], _start(user))
        if any(os.path.isfile(file) and os.access(file, os.X_OK) for file in files):
            return command[0]
    return "a script"


def with_home(text: str, home: str) -> str:
    """Replace `~` and `$HOME`."""
    return _HOME.sub(lambda _: home, text)


def _start(user: pwd.struct_passwd) -> _Place:
    home = os.path.join("/", user.pw_dir)
    return _Place(home, folder=home if os.path.isdir(home) else "/")


def _of_command(words: Sequence[str], place: _Place) -> Iterator[str]:
    prefix, command = split_command(words)
    for part in prefix:
        if not _ASSIGNMENT.match(part[0]):
            yield from _located(part[0], place)  # a wrapper such as env
        place = _after(part, place)
    if not command or place.nesting > _NESTING_MAX:
        return
    place = place._replace(nesting=place.nesting + 1)
    program, *arguments = command
    for file in _located(program, place):
        yield file
        line = first_line(file)
        if line.startswith(b"#!"):
            yield from _of_command(os.fsdecode(line[2:]).replace("\0", " ").split(), place)
    name = os.path.basename(program)
    code = line_for_shell(arguments) if _SHELL.fullmatch(name) else None
    if code is not None:
        for plain in plain_lines(code):
            yield from _of_line(plain, place._replace(is_in_shell=True))
    elif script := _script_of(name, arguments):
        in_path = _located(script, place) if name in (".", "source") else []
        yield from in_path or _located(os.path.join(place.folder, script), place)


def _of_line(line: str, place: _Place) -> Iterator[str]:
    """A line that cannot be parsed has no programs. If it is wrong, the shell will say so."""
    outer: list[_Place] = []
    for written in split_with_parentheses(line)[0]:
        if written == ["("]:
            outer.append(place)
            continue
        if written == [")"]:  # a subshell's `cd` ends with it
            place = outer.pop() if outer else place
            continue
        words = [_expanded(word, place.home) for word in written]
        yield from _of_command(words, place)
        name, *arguments = unwrapped(words) or [""]
        if name == "cd":
            operands = [word for word in arguments if word not in ("--", "-L", "-P")]
            folder = operands[0] if operands else place.home
            place = place._replace(folder=os.path.join(place.folder, folder))
        elif name in ("", "export"):
            place = _after(words, place)


def _expanded(word: str, home: str) -> str:
    return os.path.expanduser(with_home(word, home))


def _after(prefix: Sequence[str], place: _Place) -> _Place:
    """Apply `PATH=` and `env -C` among the words that precede a program."""
    for word, following in zip(prefix, [*prefix[1:], ""], strict=False):
        if word.startswith("PATH="):
            parts = word.removeprefix("PATH=").split(":")
            search = (place.search if part in ("$PATH", "${PATH}") else part for part in parts)
            place = place._replace(search=":".join(search))
        elif option := re.fullmatch(r"(?:-[iv]*C|--chdir=?)(.*)", word):
            place = place._replace(folder=os.path.join(place.folder, option[1] or following))
    return place


def _script_of(name: str, arguments: Sequence[str]) -> str:
    """Return the file that an interpreter is given; empty if there is none."""
    for names, options in _INTERPRETERS.items():
        if re.fullmatch(names, name):
            first = next((word for word in arguments if not re.fullmatch(options, word)), "")
            return "" if first.startswith("-") else first
    return ""


def _located(name: str, place: _Place) -> list[str]:
    """Return the file that a shell would run for a word; nothing if the word does not tell."""
    if "/" in name:
        found = [os.path.join(place.folder, name)]
    else:  # a name that is nowhere may be one of the shell's own commands
        in_path = (os.path.join(place.folder, each, name) for each in place.search.split(":"))
        found = list(filter(os.path.isfile, in_path))[:1]
    if not place.is_in_shell:
        return found
    return [path for path in found if os.path.lexists(path) or not _NOT_LITERAL.search(path)]
