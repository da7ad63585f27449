"""Makes a query's filters match whole values: members look for a pattern anywhere in a tag."""

from __future__ import annotations

lazy import re  # serfctl's other commands start faster without it
lazy from collections.abc import Mapping

_ANCHOR = r"\\[Az]|[$^]"
_LITERAL = r"\\[^Az]|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^]\\])*\]"
"""Matches an escape or a set, in which `^` and `$` are no anchors."""


def for_whole_values(tags: Mapping[str, str]) -> dict[str, str]:
    """Return the filters with each pattern anchored, unless it has an anchor of its own."""
    return {tag: _anchored(pattern) for tag, pattern in dict(tags).items()}


def _anchored(pattern: str) -> str:
    is_text = isinstance(pattern, str)  # agents also accept None and bytes
    if not is_text or re.search(_ANCHOR, re.sub(_LITERAL, "", pattern)):
        return pattern
    # Members match an anchored word without loading an engine for patterns.
    return f"^{pattern}$" if re.fullmatch(r"[\w-]+", pattern) else f"^(?:{pattern})$"
