"""msgspec's validation errors in parts, and reworded for people who write TOML."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect

from serfd.base.errors import ConfigError
from serfd.base.text import cut
from serfd.config.declared_types import (
    Types,
    choices_of,
    types_of,
    types_of_entries,
    types_of_key,
)

_KEY_OR_INDEX = re.compile(r"\[[^]]+\]|[^.[]+")
"""Matches one step of a path such as `.services[...].tags[1]`."""
_EXPECTED = re.compile(r"Expected `([^`]*)`(.*?)(?:, got `?([^`]*)`?)?", re.DOTALL)
"""Matches the error for a wrong value; the groups are the types, a constraint and what came."""
_TYPES = {
    "str": "a string",
    "int": "an integer",
    "float": "a number",
    "bool": "a boolean",
    "array": "a list",
    "object": "a table",
    "null": "null",
}
_BOUNDS = {">=": "at least", "<=": "at most", ">": "more than", "<": "less than"}


class Invalid(NamedTuple):
    """What a validation error says."""

    what: str
    """The error without its place: ``Expected `int`, got `str` ``."""
    place: str
    """Keys and indexes from the top: `gossip.probe_interval`, `start_join[1]`."""
    found: Any
    """The value at that place."""
    unknown_key: str = ""
    missing_key: str = ""
    takes_strings: bool = False
    """Whether the value at that place should be a list of strings."""
    known_keys: tuple[str, ...] = ()
    """The keys that a table at that place may have."""

    @property
    def is_wrong_value(self) -> bool:
        """Whether a value has the wrong type or is out of range."""
        return self.what.startswith("Expected")

    def sentence(self, subject: str, *, is_secret: bool) -> str:
        """Return the error in TOML's words: `port must be an integer, not the string '80'`.

        Args:
            subject: how the sentence names the place; empty for the whole table.
            is_secret: whether to leave out a value that has the wrong type or is out of range.
        """
        if self.missing_key:
            return f"missing key {self.missing_key!r}" + (f" in {subject}" if subject else "")
        what = self.what
        if expected := _EXPECTED.fullmatch(what):
            what = _requirement(*expected.groups(""), found=None if is_secret else self.found)
        if what.startswith("must "):
            return f"{subject or 'the value'} {what}"
        return f"{subject}: {what}" if subject else what

    def list_hint(self, *, is_secret: bool) -> str:
        """Return a sentence with an example if a string stands for a list of them; otherwise ""."""
        if not (self.takes_strings and self.what.endswith("got `str`")):
            return ""
        # A string with a space or a comma may be meant as one item or as several.
        is_shown = not is_secret and re.fullmatch(r"[\w.:/=-]+", str(self.found))
        return ". Write a list, as in " + (f'["{self.found}"]' if is_shown else '["...", "..."]')


def parse(
    error: msgspec.ValidationError,
    table: Mapping[str, Any],
    kind: type,
    dec_hook: Callable[[type, Any], Any] | None = None,
) -> Invalid:
    """Split the error that `msgspec.convert` raised for these arguments into its parts."""

    def fails_alike(keys: Sequence[Any]) -> bool:
        """Whether the same error comes if the table at `steps` has only these of its keys."""
        try:
            msgspec.convert(_shortened(table, steps, keys), kind, dec_hook=dec_hook)
        except (msgspec.ValidationError, ConfigError, LookupError) as other:
            return str(other) == str(error)
        return False

    what = str(error)
    path = ""
    if parts := re.fullmatch(r"(.*) - at (?:`key` in )?`\$([^`]*)`", what, re.DOTALL):
        what, path = parts.groups()
    steps: list[Any] = []
    found: Any = table
    for step in _KEY_OR_INDEX.findall(path):
        if step == "[...]":
            # msgspec writes `[...]` in place of a key that the user chose. It stops at the first
            # invalid entry, so bisection finds that key.
            keys = list(found)
            while half := len(keys) // 2:
                keys = keys[:half] if fails_alike(keys[:half]) else keys[half:]
            steps.append(keys[0])
        else:
            steps.append(int(step[1:-1]) if step.startswith("[") else step)
        try:
            found = found[steps[-1]]
        except LookupError, TypeError:
            # The value is a set, which has no indexes; or the path is not one of `table`, because
            # the error comes from a `convert` that the settings class has called itself.
            break
    kinds = types_of(kind)
    for key in steps:
        kinds = types_of_entries(kinds) if isinstance(key, int) else types_of_key(kinds, key)
    entry_kinds = types_of_entries(kinds)
    key_kinds = [table.key_type for table in kinds if isinstance(table, inspect.DictType)]
    choices = choices_of([*kinds, *key_kinds])
    if choices and what.startswith("Invalid enum value"):
        allowed = ", ".join(map(str, choices)) + (", or a list" if entry_kinds else "")
        what = f"{what.removeprefix('Invalid enum value ')} is unknown, expected one of {allowed}"
    unknown = re.fullmatch(r"Object contains unknown field `(.*)`", what)
    missing = re.fullmatch(r"Object missing required field `(.*)`", what)
    has_strings = any(
        isinstance(entry, inspect.StrType | inspect.LiteralType) for entry in entry_kinds
    )
    return Invalid(
        what,
        "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in steps)[1:],
        found,
        unknown_key=unknown[1] if unknown is not None else "",
        missing_key=missing[1] if missing is not None else "",
        takes_strings=has_strings and "Expected `array" in what,
        known_keys=_known_keys(kinds),
    )


def unknown_keys(value: object, kinds: Types, place: str = "") -> Iterator[Invalid]:
    """Yield an error for each key that the types refuse; msgspec names only the first."""
    if isinstance(value, Mapping):
        is_strict = any(getattr(kind, "forbid_unknown_fields", False) for kind in kinds)
        for key, entry in value.items():
            if inner := types_of_key(kinds, key):
                yield from unknown_keys(entry, inner, f"{place}.{key}")
            elif is_strict:
                yield Invalid("", place[1:], value, key, known_keys=_known_keys(kinds))
    elif isinstance(value, list | tuple) and (inner := types_of_entries(kinds)):
        for index, entry in enumerate(value):
            yield from unknown_keys(entry, inner, f"{place}[{index}]")


def _known_keys(kinds: Types) -> tuple[str, ...]:
    tables = (kind for kind in kinds if isinstance(kind, inspect.StructType))
    return tuple(field.encode_name for table in tables for field in table.fields)


def _requirement(types: str, constraint: str, got: str, *, found: object) -> str:
    """Reword the groups of `_EXPECTED`. The value `found` is shown if it is a string or number."""
    shown = cut(repr(found)) if type(found) in (str, int, float) else ""
    constraint = re.sub(r"(?<= )[<>]=?(?= -?\d)", lambda sign: _BOUNDS[sign[0]], constraint)
    if constraint.startswith(" of length"):
        return f"must have a length of{constraint.removeprefix(' of length')}"
    if constraint.startswith((" at ", " more ", " less ")):
        return f"must be{constraint}" + (f", not {shown}" if shown else "")
    words = {**_TYPES, "bool": "true or false"}
    allowed = " or ".join(
        words.get(name, f"a {name}") for name in types.split(" | ") if name != "null"
    )
    if got:
        kind = _TYPES.get(got, f"a {got}")
        shown = f"the {kind.split()[-1]} {shown}" if shown else kind
    return f"must be {allowed or 'null'}{constraint}" + (f", not {shown}" if shown else "")


def _shortened(value: Any, steps: Sequence[Any], keys: Sequence[Any]) -> Any:
    """Return a copy in which the table that `steps` lead to has only these keys."""
    if not steps:
        return {key: value[key] for key in keys}
    copy: Any = dict(value) if isinstance(value, Mapping) else list(value)
    copy[steps[0]] = _shortened(value[steps[0]], steps[1:], keys)
    return copy
