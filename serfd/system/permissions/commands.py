"""Works out which permissions a configured command needs when serfd runs it without root.

It serves `serfctl permissions`. A call of `systemctl` needs a polkit rule for a `UnitVerb`. An
`Obstacle` is a need that cannot be granted, with advice, and `Unknown` is a program that serfd
cannot judge. "The unit" is serfd's own systemd unit, which sandboxes the command.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence

from serfd.system.permissions.kinds import STATE_DIR, Obstacle, Pattern, UnitVerb, Unknown
from serfd.system.permissions.restricted_programs import ASK_SYSTEMD, restriction_of
from serfd.system.permissions.shell_words import line_for_shell, split_line, unwrapped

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
"""systemctl's options that take the next word as their value."""
_ELSEWHERE = re.compile("--user|-[HM].*|--(host|machine)(=.*)?")
"""systemctl's options that address another manager than this machine's system manager."""
_NEED_NOTHING = frozenset((
    ":", "[", "[[", "}", "true", "false", "test", "exit", "set", "cd", "export", "read", "wait",
    "fi", "for", "done", "echo", "printf", "sleep", "date", "logger",
))  # fmt: skip
"""Programs and words of the shell that work for any user, whatever their arguments are."""
_INTERPRETER = re.compile(r"(python|perl|ruby|node|php)[\d.]*")
_SUBSTITUTION = re.compile(r"\$\(|`")
_WRITABLE = re.compile(f"/dev/(null|stdout|stderr)|({STATE_DIR}|/run/serfd)/[^$]*")
_UNIT = re.compile(r"[\w:.\\@-]*", re.ASCII)
_UNIT_TYPES = (
    ".service", ".socket", ".target", ".timer", ".path", ".mount", ".automount", ".swap", ".slice",
    ".scope",
)  # fmt: skip
_PLACE = re.compile(r"\{(\w+)\}")


def needs_of(
    command: str | Sequence[str], arguments: Mapping[str, str]
) -> Iterator[UnitVerb | Obstacle | Unknown]:
    """Yield the permissions that a command needs, its obstacles, and its unknown programs.

    `command` is a program with its arguments, or a line for the shell. `arguments` has the pattern
    of each `{NAME}` in it. Raises ValueError.
    """
    if isinstance(command, str):
        # `:` needs nothing, and tells a line that has only comments from one that cannot be parsed.
        commands, written = split_line(f": ; {command}")
    else:
        commands, written = [list(command)], []
    if not commands:
        yield Unknown("a command whose quotes serfd cannot parse")  # its text may hold a secret
    for words in commands:
        if words := unwrapped(words):
            yield from _of_program(words[0], words[1:], arguments)
    for path in written:
        if not _WRITABLE.fullmatch(os.path.normpath(os.path.join(STATE_DIR, path))):
            yield Unknown(f"> {path}")


def _of_program(
    program: str, words: Sequence[str], arguments: Mapping[str, str]
) -> Iterator[UnitVerb | Obstacle | Unknown]:
    """Yield the needs of one program, which is called with `words`."""
    name = os.path.basename(program)
    if os.path.dirname(program) == "/etc/init.d":
        words = [name, *words]
        name = "service"
    plain = [word for word in words if not word.startswith("-")]
    match name, plain:
        case "systemctl", _:
            yield from _of_systemctl(words, arguments)
        case "sh" | "bash" | "dash", _:
            line = line_for_shell(words)
            if line is None:
                yield Unknown(plain[0] if plain else program)
            else:
                yield from needs_of(line, arguments)
        case "sudo" | "su" | "doas" | "pkexec" | "runuser", _:
            yield Obstacle(f"{name} does not work under the unit: remove it, and set run_as")
        case "service" | "invoke-rc.d", [_, "status"]:
            pass
        case "service" | "invoke-rc.d", [unit, verb, *_] if verb in _VERBS:
            yield Obstacle(f"{program} gets no rule: write `systemctl {verb} {unit}` instead")
        case "nginx", _ if "-s" in words:
            yield Obstacle("only root may signal nginx: write `systemctl reload nginx` instead")
        case "kill" | "pkill" | "killall", _ if "-0" in words:
            yield Obstacle(f"{name} -0 fails for another user's process: {ASK_SYSTEMD}")
        case "kill" | "pkill" | "killall", _:
            yield Obstacle(
                f"{name} cannot signal another user's process: "
                "write `systemctl reload UNIT` or `systemctl kill -s SIGNAL UNIT` instead"
            )
        case "docker" | "docker-compose" | "podman", _:
            yield Obstacle(
                f"{name} needs the engine's socket, which amounts to root: "
                "set run_as, or let a unit run the command"
            )
        case _ if advice := restriction_of(program, words):
            yield Obstacle(advice)
        case _, [script, *_] if _INTERPRETER.fullmatch(name) and os.path.isabs(script):
            yield from (Unknown(program), Unknown(script))
        case _ if name not in _NEED_NOTHING or any(map(_SUBSTITUTION.search, words)):
            yield Unknown(program)
        case _:
            pass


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
        yield Obstacle(f"polkit cannot limit `systemctl {verb}` to a unit: set run_as")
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
    """Split a unit's name into fixed text and a `Pattern` for each `{NAME}` in `arguments`."""
    parts: list[str | Pattern] = []
    for index, piece in enumerate(_PLACE.split(unit)):
        if index % 2:
            parts.append(Pattern(arguments[piece]) if piece in arguments else f"{{{piece}}}")
        elif piece:
            parts.append(piece)
    return tuple(parts)
