"""Finds a `*` that makes a pattern choose other members than its author expects from a shell."""

import re
from contextlib import suppress
from itertools import pairwise

from serfd.base.text import cut, escape_line
from serfd.protocol.serf.patterns import matcher

_PIECE = re.compile(
    r"""\\Q.*?(?:\\E|$) | \\[pPx]\{[^}]*\} | \\[pP]. | \\x.. | \\.
    | \[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]])*+\] | .""",
    re.VERBOSE | re.DOTALL,
)
"""Matches a quotation, an escape, a set, or one character."""
_LITERAL = re.compile(r"[\w/:@-]")


def why_misleading(tag: str, pattern: str) -> str:
    """Return what is wrong with a `*` in a valid pattern, and what to write; empty if nothing."""
    if "*" not in pattern:
        return ""
    given = _quoted(f"{tag}={pattern}")
    pieces = _PIECE.findall(pattern)
    as_in_a_shell = "".join(
        ".*" if piece == "*" and _LITERAL.fullmatch(before) else piece
        for before, piece in pairwise(["", *pieces])
    )
    if as_in_a_shell != pattern:
        meant = _quoted(f"{tag}={as_in_a_shell}")
        return f"in {given}, * only repeats the character before it; write {meant}"
    not_empty = "".join("+" if piece == "*" else piece for piece in pieces)
    with suppress(ValueError):  # `+` may be too expensive to compile
        if matcher(pattern, whole=True)("") and not matcher(not_empty, whole=True)(""):
            only_tagged = _quoted(f"{tag}={not_empty}")
            everybody = _quoted(f"{tag}=|{pattern}")
            return (
                f"{given} also chooses the members without that tag; write "
                f"{only_tagged}, or {everybody} to include them"
            )
    return ""


def _quoted(condition: str) -> str:
    """Quote a condition so that it can be pasted into a shell; `shown` would double backslashes."""
    text = escape_line(cut(condition)).replace("'", r"'\''")
    return f"'{text}'"
