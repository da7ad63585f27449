"""`Selection`: a filter of members by name, status and tags, for plugins, RPC and HTTP."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from serfd.agent.arguments import checked
from serfd.events import Member, Status
from serfd.protocol.serf.patterns import matcher

NOT_WELL = ("health=critical", "health=maint")
"""The tags of unhealthy members; the `health` plugin sets them."""

Dialect = Callable[[str], Callable[[str], bool]]
"""Compiles a pattern; Serf's RPC has its own."""
_WHOLE = partial(matcher, whole=True)
_STATUSES = {status.text: status for status in Status if status is not Status.NONE}


class Selection:
    """A hashable value; `selection(member)` says whether a member meets all of its conditions."""

    @checked
    def __init__(
        self,
        *,
        name: str = "",
        statuses: Iterable[Status | str] = (),
        tags: Mapping[str, str] | Iterable[tuple[str, str]] = (),
        exclude: Iterable[str] = (),
        dialect: Dialect = _WHOLE,
    ) -> None:
        """An empty condition is always met. Raises ValueError if one is invalid.

        `name` and `tags` are patterns for whole values, and a missing tag counts as empty.
        `exclude` has tags that a member must not have, each `TAG=VALUE`.
        """
        pairs = frozenset(tags.items() if isinstance(tags, Mapping) else tags)
        self._name = _matcher(dialect, "name", name) if name else None
        self._statuses = frozenset(map(_status, statuses))
        self._tags = [
            (tag, _matcher(dialect, f"tags: the pattern of {tag!r}", pattern))
            for tag, pattern in pairs
        ]
        self._exclude = frozenset(map(_excluded, exclude))
        self._key = name, self._statuses, pairs, self._exclude, dialect

    def __call__(self, member: Member) -> bool:
        if self._statuses and member.status not in self._statuses:
            return False
        return self.has_tags(member.tags) and (self._name is None or self._name(member.name))

    def has_tags(self, tags: Mapping[str, str]) -> bool:
        """Whether these tags meet `tags` and `exclude`."""
        for tag, matches in self._tags:
            if not matches(tags.get(tag, "")):
                return False
        return not self._exclude or tags.items().isdisjoint(self._exclude)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Selection) and self._key == other._key

    def __hash__(self) -> int:
        return hash(self._key)


def lacks_tags(tags: Iterable[str]) -> Selection:
    """Return the selection of the members with none of these tags."""
    return Selection(exclude=tags)


def _matcher(dialect: Dialect, what: str, pattern: str) -> Callable[[str], bool]:
    try:
        return dialect(pattern)
    except ValueError as error:
        raise ValueError(f"{what}: {error}") from None


def _status(status: Status | str) -> Status:
    if not isinstance(status, str):
        return status
    if status not in _STATUSES:
        raise ValueError(f"status {status!r}, expected {', '.join(_STATUSES)}")
    return _STATUSES[status]


def _excluded(text: str) -> tuple[str, str]:
    tag, equals, value = text.partition("=")
    if not equals:
        raise ValueError(f"exclude has {text!r}, expected a tag like 'health=critical'")
    return tag, value
