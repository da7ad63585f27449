"""`Roster`: the members that a client's live list (`View`) shows.

It starts from the list that the agent has sent, and applies the member events since then.
"""

import re
from collections.abc import Iterable, Mapping

from .values import Member, MemberEvent

SERVICES_TAG = "svc~"
"""The tag by which a member of serfd announces its services."""


class Roster:
    """The members that match all patterns.

    A member's services can change while all its fields stay the same. When n1 registers a service,
    the agent of n2 first learns the new tag and sends an event. It then fetches the definitions
    from n1, and sends a second event with the same fields; only now does `services` list the new
    service. So any news of a member with services counts as a change.
    """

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
        self.members = {member.name: member for member in members if self._matches(member)}
        return self.members != before or _any_has_services(self.members.values())

    def apply(self, event: MemberEvent) -> bool:
        """Take an event; return whether anything changed."""
        changes = {
            member.name: member if event.kind != "member-reap" and self._matches(member) else None
            for member in event.members
        }
        if all(self.members.get(name) == member for name, member in changes.items()):
            return _any_has_services(filter(None, changes.values()))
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


def _any_has_services(members: Iterable[Member]) -> bool:
    return any(SERVICES_TAG in member.tags for member in members)


def _compile(what: str, pattern: str) -> re.Pattern[str]:
    try:
        return re.compile(pattern)
    except re.error as error:
        raise ValueError(f"{what}: {pattern!r} is not a regular expression: {error}") from None
