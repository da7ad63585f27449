"""TOML: files are read within limits on their depth and tables; keys and values are written."""

from __future__ import annotations

import re
from itertools import accumulate

from serfd.text import readable
from serfd.user_files import syntax_hint

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

DEPTH_MAX = 32
"""Tables and lists inside each other."""
TABLES_MAX = 200_000
"""Tables and lists that a file names. The parser needs about 1 kB for each."""

_TOO_DEEP = (
    f"not a configuration: its tables and lists are nested too deeply, more than {DEPTH_MAX} levels"
)
_TOO_LARGE = "not valid TOML: a number is larger than 64 bits"
# Closing quotes are optional, so that no text is scanned twice.
_STRING_OR_COMMENT = (
    r'(?s)"{3}.*?(?:"{3,5}|\Z)|"[^"\n]*"?'
    r"|'{3}.*?(?:'{3,5}|\Z)|'[^'\n]*'?|#[^\n]*"
)


def read(text: str) -> dict[str, Any]:
    """Parse a file. Raises ValueError."""
    import tomli  # every daemon writes values, but one without a TOML file needs no parser

    _check_outline(text)
    try:
        table = tomli.loads(text)
    except tomli.TOMLDecodeError as error:
        raise ValueError(f"not valid TOML: {error}{syntax_hint(error.doc, error.pos)}") from None
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except ValueError:
        # Python itself rejects decimal numbers of more than 4,300 digits.
        raise ValueError(_TOO_LARGE) from None
    _check_values(table, 0)
    return table


def key_text(key: str) -> str:
    """Write a key, in quotes if it needs them."""
    return key if re.fullmatch(r"[A-Za-z0-9_-]+", key) else value_text(key)


def value_text(value: object) -> str:
    """Write a value on one line."""
    match value:
        case str():
            text = readable(value).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
            return '"' + "".join(c if c.isprintable() else f"\\U{ord(c):08x}" for c in text) + '"'
        case bool():
            return str(value).lower()
        case list():
            return f"[{', '.join(map(value_text, value))}]"
        case dict():
            entries = (f"{key_text(key)} = {value_text(each)}" for key, each in value.items())
            return f"{{{', '.join(entries)}}}"
        case _:
            return str(value)  # Python writes numbers, dates and times as TOML does


def _check_outline(text: str) -> None:
    """Refuse what the parser would spend seconds on: a dotted key costs the square of its parts."""
    unescaped = text.replace("\\\\", "_").replace('\\"', "_")
    outline = re.sub(_STRING_OR_COMMENT, "", unescaped).encode("ascii", "ignore")
    if sum(map(outline.count, b".[{")) > TABLES_MAX:
        raise ValueError(f"not a configuration: it has more than {TABLES_MAX} tables and lists")
    marks = outline.translate(None, bytes(set(range(256)) - set(b"[]{}.,=\n")))
    brackets = marks.translate(None, b".,=\n")[: 2 * TABLES_MAX]
    depths = accumulate(1 if bracket in b"[{" else -1 for bracket in brackets)
    if b"." * (DEPTH_MAX + 1) in marks or any(depth > DEPTH_MAX for depth in depths):
        raise ValueError(_TOO_DEEP)


def _check_values(found: Any, depth: int) -> None:
    if isinstance(found, dict | list):
        if depth > DEPTH_MAX:
            raise ValueError(_TOO_DEEP)
        for value in found.values() if isinstance(found, dict) else found:
            _check_values(value, depth + 1)
    elif type(found) is int and not -(1 << 63) <= found < 1 << 63:
        raise ValueError(_TOO_LARGE)
