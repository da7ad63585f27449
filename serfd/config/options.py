"""Command lines, parsed by a table of options that also makes the help.

serfd and serfctl share this small parser: importing argparse and building its parsers takes longer
than everything else in a `serfctl members`.
"""

from __future__ import annotations

import os
lazy from collections.abc import Callable, Sequence
lazy from shlex import quote

from serfd.base.text import nearest
lazy from serfd.config.durations import parse_duration

SECRET_OPTIONS = frozenset({"encrypt", "rpc-auth", "install", "use", "remove"})
"""The options of serfd and serfctl whose value is a key or a token."""

_TRUE = ("1", "t", "T", "true", "True", "TRUE")
_DIGITS_MAX = 20
"""Characters of a 64-bit integer with its sign."""
_FALSE = ("0", "f", "F", "false", "False", "FALSE")


class OptionError(Exception):
    """The command line is wrong. The message names the option, and a similar one that exists."""


class Option:
    """One option: `Option("node", "NAME", "this node's name")` is written `-node NAME`."""

    __slots__ = ("choices", "default", "flag", "help", "into", "many", "name", "value")

    def __init__(
        self,
        name: str,
        value: str = "",
        help: str = "",
        *,
        default: str = "",
        many: bool = False,
        into: str = "",
        flag: bool = False,
        choices: tuple[str, ...] = (),
    ) -> None:
        """Describe an option.

        Args:
            name: without dashes.
            value: the placeholder for its value in the help; empty for a flag.
            help: what the option does, in one line.
            default: for the help only; `parse` never fills in defaults.
            many: the option may be repeated, and its value is a list. Of other options, the last
                occurrence counts.
            into: with `many`: the option whose list gets the values, in the order of the command
                line.
            flag: the option is written `-name`, `-name=true` or `-name=false`.
            choices: possible values, for completion only; `parse` accepts any value.
        """
        self.name = name
        self.value = value
        self.help = help
        self.default = default
        self.many = many
        self.into = into
        self.flag = flag
        self.choices = choices


class Parsed:
    """A parsed command line."""

    __slots__ = ("arguments", "values")

    def __init__(self, values: dict[str, str | bool | list[str]], arguments: list[str]) -> None:
        self.values = values
        """Values of the options that were given: a string, a bool for flags, a list for `many`."""
        self.arguments = arguments
        """Everything that is not an option, in order."""

    def text(self, name: str, default: str = "") -> str:
        """Return the value of a plain option, or `default`."""
        value = self.values.get(name, default)
        assert isinstance(value, str), name
        return value

    def flag(self, name: str) -> bool:
        """Return whether a flag was given and is true."""
        return self.values.get(name) is True

    def texts(self, name: str) -> list[str]:
        """Return all values of an option that may be repeated, in order."""
        values = self.values.get(name, [])
        assert isinstance(values, list), name
        return values

    def integer(self, name: str, default: int = 0) -> int:
        """Return the integer value of a plain option, or `default`. Raises OptionError."""
        text = self.text(name)
        if not text:
            return default
        if not text.removeprefix("-").removeprefix("+").isdecimal() or len(text) > _DIGITS_MAX:
            raise _bad_value(name, text, "a whole number")
        return int(text)

    def seconds(self, name: str, default: float = 0.0) -> float:
        """Return the duration, in Go's syntax, of a plain option in seconds, or `default`.

        Raises OptionError.
        """
        text = self.text(name)
        if not text:
            return default
        try:
            return parse_duration(text, signed=True)
        except ValueError:
            raise _bad_value(name, text, "a duration like 500ms, 10s or 1m30s") from None


def parse(
    argv: Sequence[str],
    options: Sequence[Option],
    *,
    options_first: bool = False,
    hint_for: Callable[[str], str] | None = None,
) -> Parsed:
    """Split `argv`, without the program's name, into options and arguments.

    Options are written as in Serf (spec/agent 1): `-name value`, `-name=value`, or with two dashes.
    They may come before, between and after the arguments; `--` ends them, and with `options_first`
    so does the first argument. The word after an option with a value is its value, whatever it
    looks like. `-` and `-5` are arguments. `hint_for` returns the advice for the name of an unknown
    option, with a leading newline; it replaces the nearest name.

    Raises:
        OptionError: in Go's words, with the nearest name for an unknown option.
    """
    known = {option.name: option for option in options}
    values: dict[str, str | bool | list[str]] = {}
    arguments: list[str] = []
    words = iter(argv)
    for word in words:
        if word == "--":
            arguments += words
        elif word[:1] != "-" or word == "-" or word[1:2].isdigit():
            arguments.append(word)
            if options_first:
                arguments += words
        else:
            name, equals, value = word[2 if word[1] == "-" else 1 :].partition("=")
            if not name or name[0] == "-":
                raise OptionError(f"bad flag syntax: {word}")
            option = known.get(name)
            if option is None:
                near = nearest(name, known)
                hint = f"\nDid you mean -{near}?" if near else ""
                hint = hint_for(name) if hint_for else hint
                raise OptionError(f"flag provided but not defined: -{name}{hint}")
            if option.flag:
                values[name] = _bool(name, value) if equals else True
                continue
            if not equals:
                following = next(words, None)
                if following is None:
                    raise OptionError(f"flag needs an argument: -{name}")
                value = following
            held = values.setdefault(option.into or name, []) if option.many else None
            if isinstance(held, list):
                held.append(value)
            else:
                values[name] = value
    return Parsed(values, arguments)


def usage(
    line: str,
    about: str,
    options: Sequence[Option] | dict[str, Sequence[Option]],
    *,
    example: str = "",
    notes: str = "",
) -> str:
    """Return a help text: usage line, description, example, options and notes.

    `options` is one list, or groups by their headings.
    """
    parts = [f"Usage: {line}", about]
    if example:
        parts.append("Example:\n" + _indent(example))
    groups = options if isinstance(options, dict) else {"Options": options}
    width = max((len(_head(option)) for group in groups.values() for option in group), default=0)
    for heading, group in groups.items():
        if rows := [f"{_head(option):<{width}}  {explain(option)}" for option in group]:
            parts.append(f"{heading}:\n" + _indent("\n".join(rows)))
    if notes:
        parts.append(notes)
    return "\n\n".join(parts) + "\n"


def explain(option: Option) -> str:
    """Return an option's help, with what it adds: `repeatable`, and its default."""
    more = []
    if option.many:
        more.append("repeatable")
    if option.default:
        more.append(f"default: {option.default}")
    return option.help + (f" ({'; '.join(more)})" if more else "")


def _head(option: Option) -> str:
    return f"-{option.name} {option.value}".rstrip()


def _bool(name: str, text: str) -> bool:
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise OptionError(
        f'invalid boolean value "{text}" for -{name}: parse error\nExpected true or false.'
    )


def _bad_value(name: str, text: str, expected: str) -> OptionError:
    return OptionError(
        f'invalid value "{text}" for flag -{name}: parse error\nExpected {expected}.'
    )


def _indent(text: str) -> str:
    return "\n".join("  " + line for line in text.split("\n"))


def as_config_option(argument: str) -> str:
    """Return `--config FILE` or `--config-dir DIR` as a hint for a stray argument, if it fits."""
    if os.path.isdir(argument):
        return f"--config-dir {quote(argument)}"
    if argument.endswith((".toml", ".json")) or os.path.isfile(argument):
        return f"--config {quote(argument)}"
    return ""
