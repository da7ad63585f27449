"""Text of services as it is on the wire and in `services.json`.

That form has only characters that `str.isprintable` accepts. Any other, such as a no-break space,
is written as `␛{a0}`.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any

from serfd.base.text import is_printable

MARK = "␛{"
"""How each escape begins."""
_ESCAPE_PATTERN = r"␛\{((?:10|[0-9a-f])?[0-9a-f]{2,4})\}"


def escaped(value: Any) -> Any:
    """Return a string, or lists and mappings of strings, with escapes."""
    return _with_each_string(value, _escape)


def unescaped(value: Any) -> Any:
    """Undo `escaped`."""
    return _with_each_string(value, _unescape)


def _with_each_string(value: Any, change: Callable[[str], str]) -> Any:
    match value:
        case str():
            return change(value)
        case list() | tuple():
            return type(value)(_with_each_string(child, change) for child in value)
        case Mapping():
            return {change(key): _with_each_string(child, change) for key, child in value.items()}
        case _:
            return value


def _escape(text: str) -> str:
    if MARK in text:
        text = text.replace(MARK, _escape_of(MARK[0]) + MARK[1])
    if text.isprintable():
        return text
    # What no release accepts stays as it is, so that readers refuse it.
    return "".join(
        _escape_of(char) if is_printable(char) and not char.isprintable() else char for char in text
    )


def _escape_of(char: str) -> str:
    return f"{MARK}{ord(char):x}}}"


def _unescape(text: str) -> str:
    return re.sub(_ESCAPE_PATTERN, _character_of, text) if MARK in text else text


def _character_of(escape: re.Match[str]) -> str:
    char = chr(int(escape[1], 16))
    return char if is_printable(char) else escape[0]
