"""The words for unknown keys that all formats of configuration files share."""

from __future__ import annotations

from serfd.text import nearest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from typing import TypeVar

    T = TypeVar("T")

NAMED_MAX = 20
"""The most unknown keys that one error names; it counts the others."""

_WORDS_FOR_JOIN = ("join", "seed", "seeds", "peers")


def meant(key: str, known: Collection[str]) -> str:
    """Return the known key that the author of `key` has probably meant, or an empty string."""
    if key in _WORDS_FOR_JOIN and "retry_join" in known:
        return "retry_join"
    return nearest(key, known)


def all_of(keys: Sequence[T], explain: Callable[[T], str]) -> str:
    """Return one error for several keys, from the error that `explain` returns for each."""
    text, *others = map(explain, keys[:NAMED_MAX])
    if len(keys) > NAMED_MAX:
        others.append(f"further unknown keys: {len(keys) - NAMED_MAX}")
    for other in others:
        text += f"{'' if text.endswith(('?', '.')) else '.'} {other[0].upper()}{other[1:]}"
    return text
