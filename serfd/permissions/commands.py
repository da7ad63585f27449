"""Reads from a command which units it controls."""

import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from itertools import dropwhile, groupby

from serfd.permissions.values import Obstacle, Pattern, UnitVerb

_VERBS = {
    **{verb: verb for verb in ("start", "stop", "reload", "restart", "kill", "reset-failed")},
    **dict.fromkeys(("try-restart", "condrestart"), "try-restart"),
    "reload-or-restart": "reload-or-restart",
    **dict.fromkeys(
        ("try-reload-or-restart", "reload-or-try-restart", "force-reload"), "reload-or-try-restart"
    ),
}
"""systemctl's commands, each with the verb that systemd passes to polkit."""
_ONLY_READS = re.compile("(is|list|show|get)-.*|show|status|cat")
_WITH_VALUE = (
    "-s", "--signal", "--kill-who", "--kill-whom", "--kill-value", "--job-mode", "-p", "-P",
    "--property", "-t", "--type", "--state", "-n", "--lines", "-o", "--output",
)  # fmt: skip
_ELSEWHERE = re.compile("--user|-[HM].*|--(host|machine)(=.*)?")
_BEFORE_PROGRAM = re.compile(
    r"if|then|elif|else|while|until|do|[!{]|exec|command|(.*/)?(env|timeout)|[\d.]+[smh]?|\w+=.*"
)
_UNIT = re.compile(r"[\w:.\\@-]*", re.ASCII)
_UNIT_TYPES = (
    ".service", ".socket", ".target", ".timer", ".path", ".mount", ".automount", ".swap", ".slice",
    ".scope",
)  # fmt: skip
_PLACE = re.compile(r"\{(\w+)\}")


def needed_to_run(
    command: str | Sequence[str], arguments: Mapping[str, str]
) -> Iterator[UnitVerb | Obstacle]:
    """Yield what a program with its arguments, or a line for the shell, asks of systemd.

    `arguments` has the pattern of each `{NAME}` in it. Raises ValueError.
    """
    for words in _simple_commands(command) if isinstance(command, str) else [command]:
        program, *rest = [*dropwhile(_BEFORE_PROGRAM.fullmatch, words)] or [""]
        match os.path.basename(program), rest:
            case "systemctl", _:
                yield from _of_systemctl(rest, arguments)
            case "sh" | "bash", [flags, line, *_] if re.fullmatch("-[a-z]*c", flags):
                yield from needed_to_run(line, arguments)
            case "sudo", _:
                yield Obstacle("sudo does not work under the unit: call systemctl without it")
            case _:
                pass


def _simple_commands(line: str) -> Iterator[list[str]]:
    """Yield the words of each command in a line for the shell, without redirections."""
    lexer = shlex.shlex(line.replace("\\\n", ""), posix=True, punctuation_chars=";&|()<>\n")
    lexer.whitespace, lexer.whitespace_split, lexer.commenters = " \t", True, ""
    try:
        words = list(lexer)
    except ValueError:  # an open quote, which the shell will report
        return
    kept: list[str] = []
    rest = iter(words)
    for word in rest:
        if re.fullmatch("&?[<>]+&?", word):
            next(rest, None)
            if kept and kept[-1].isdigit():
                kept.pop()
        else:
            kept.append(word)
    for is_separator, group in groupby(kept, lambda word: not word.strip(";&|()\n")):
        if not is_separator:
            yield list(group)


def _of_systemctl(
    words: Sequence[str], arguments: Mapping[str, str]
) -> Iterator[UnitVerb | Obstacle]:
    if any(map(_ELSEWHERE.fullmatch, words)):
        return
    plain = [
        word
        for before, word in zip(("", *words), words, strict=False)
        if not word.startswith("-") and before not in _WITH_VALUE
    ]
    if not plain or _ONLY_READS.fullmatch(plain[0]):
        return
    verb, *units = plain
    if verb not in _VERBS:
        yield Obstacle(f"polkit cannot limit `systemctl {verb}` to a unit: let a unit do it")
        return
    for unit in units:
        name = _parts(unit if unit.endswith(_UNIT_TYPES) else f"{unit}.service", arguments)
        if not all(isinstance(part, Pattern) or _UNIT.fullmatch(part) for part in name):
            yield Obstacle(f"{unit!r} is not the name of one unit: write the name out")
            continue
        yield UnitVerb(_VERBS[verb], name)
        if unit.endswith("}"):  # the argument may bring the unit's type
            yield UnitVerb(_VERBS[verb], _parts(unit, arguments))


def _parts(unit: str, arguments: Mapping[str, str]) -> tuple[str | Pattern, ...]:
    parts: list[str | Pattern] = []
    for index, piece in enumerate(_PLACE.split(unit)):
        if index % 2:
            parts.append(Pattern(arguments[piece]) if piece in arguments else f"{{{piece}}}")
        elif piece:
            parts.append(piece)
    return tuple(parts)
