"""Which members a view shows: the list that the agent sent, changed by the events since."""

from __future__ import annotations

import re

from .values import Member, MemberEvent

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


class Roster:
    """The members that match all patterns."""

    def __init__(
        self, *, tags: Mapping[str, str] | None = None, status: str = "", name: str = ""
    ) -> None:
        """Take regular expressions in Python's dialect, each for a whole value.

        Raises ValueError if one is not a regular expression.
        """
        self.members: dict[str, Member] = {}
        """By name. A change replaces the dictionary and does not touch the old one."""
        self._tags = {tag: _compile(f"tag {tag}", value) for tag, value in (tags or {}).items()}
        self._status = _compile("status", status) if status else None
        self._name = _compile("name", name) if name else None

    def replace(self, members: Iterable[Member]) -> bool:
        """Take a complete list from the agent; return whether anything changed."""
        before = self.members
        self.members = {each.name: each for each in members if self._matches(each)}
        return self.members != before

    def apply(self, event: MemberEvent) -> bool:
        """Take an event; return whether anything changed."""
        changes = {
            member.name: member if event.kind != "member-reap" and self._matches(member) else None
            for member in event.members
        }
        if all(self.members.get(name) == member for name, member in changes.items()):
            return False
        members = {**self.members, **changes}
        self.members = {name: member for name, member in members.items() if member is not None}
        return True

    def _matches(self, member: Member) -> bool:
        return (
            (self._status is None or bool(self._status.fullmatch(member.status)))
            and (self._name is None or bool(self._name.fullmatch(member.name)))
            and all(
                wanted.fullmatch(member.tags.get(tag, "")) for tag, wanted in self._tags.items()
            )
        )


def _compile(what: str, pattern: str) -> re.Pattern[str]:
    try:
        return re.compile(pattern)
    except re.error as error:
        raise ValueError(f"{what}: {pattern!r} is not a regular expression: {error}") from None
