"""`JoinedList`: the entries that several sources have given to one key."""

from __future__ import annotations

lazy from collections.abc import Iterable
lazy from typing import Any


class JoinedList(list):  # type: ignore[type-arg]
    """Has all entries, and remembers those of the last source.

    If the setting is a command, only those count. Only its type tells, and a plugin's types are
    unknown until its import; see `commands.with_last_commands`.
    """

    def __init__(self, entries: Iterable[Any], last: Iterable[Any]) -> None:
        super().__init__(entries)
        self.last = list(last)

    def __eq__(self, other: object) -> bool:
        """Compare `last` too: a reload must notice that two halves have become one command."""
        return super().__eq__(other) is True and self.last == getattr(other, "last", other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = None


def has_joined_list(value: object) -> bool:
    """Whether a value is a `JoinedList`, or a table with one at any depth."""
    if isinstance(value, dict):
        return any(map(has_joined_list, value.values()))
    return isinstance(value, JoinedList)
