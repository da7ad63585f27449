"""Parses the values of container labels. A doubtful one raises LabelError, and is never guessed."""

import re
from collections.abc import Mapping

from serfd.hooks import is_printable

_QUOTED = re.compile(r""""([^"]*)"|'([^']*)'""")
_LIST = re.compile(r"""\[\s*(["'].*["'])\s*\]""", re.DOTALL)

TRUTH: Mapping[str, bool] = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}
"""The truth value of each accepted word, in lower case."""


class LabelError(ValueError):
    """A container's labels cannot be used. The message never shows the value of a variable."""


def unquoted(value: str) -> str:
    """Remove spaces and quotes around a value: in Compose's `- KEY="value"` they belong to it."""
    found = _QUOTED.fullmatch(value.strip())
    return (value if found is None else found[1] or found[2] or "").strip()


def service_name(label: str, value: str, further: str) -> str:
    """Return the name of one service; `further` tells, in an error, where other names belong."""
    if "," in value:
        raise LabelError(f"{label} has a comma, expected one name: put others {further}")
    if value.startswith(('"', "'", "[")):
        raise LabelError(f"{label} begins with a quote or a bracket, expected only a name")
    return value


def split_tags(text: str) -> list[str]:
    r"""Split at commas, except at `\,`. `["a", "b"]` is understood too."""
    if found := _LIST.fullmatch(text):
        text = found[1]
    tags = (unquoted(piece.replace("\\,", ",")) for piece in re.split(r"(?<!\\),", text))
    return [tag for tag in tags if tag]


def printable(label: str, value: str) -> str:
    """Return the value; raise LabelError, without showing it, if it has a control character.

    The registry would refuse such a value too, but would show it in the error.
    """
    if not is_printable(label + value):
        raise LabelError(f"{label[:80]!r} contains a line break or another control character")
    return value


def boolean(label: str, value: str) -> bool:
    """Return what `true`, `no` or the like stands for."""
    if value.lower() not in TRUTH:
        raise LabelError(f"{label} is {value[:40]!r}, expected 'true' or 'false'")
    return TRUTH[value.lower()]


def number(label: str, value: str) -> int:
    """Return a whole number that is not negative."""
    if not re.fullmatch("[0-9]{1,9}", value):
        raise LabelError(f"{label} is {value[:40]!r}, expected a number")
    return int(value)
