"""`Presence`: counts the instances that are present of the services that are expected.

An instance is *present* if it is healthy, or in maintenance that is not overdue. A pure class; all
times are monotonic seconds.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from math import inf
from typing import NamedTuple

from serfd.events import Instance, Member, health_in

RESTART_TIME = 15.0
"""Seconds for which a healthy instance that has vanished still counts as present, so that a restart
of its container or of serfd raises nothing."""


class _Gap(NamedTuple):
    """Instances of one service have vanished from one member."""

    present: int
    """How many the member had before."""
    since: float
    was_withdrawn: bool
    """Whether they were in maintenance, as during a deploy that replaces them, or a shutdown."""


class Presence:
    """Follows the living members one change at a time, and remembers what has just vanished."""

    def __init__(self) -> None:
        self._listed: dict[str, dict[str, int]] = {}
        """By service that is counted, the present instances of each living member that has any."""
        self._gaps: dict[tuple[str, str], _Gap] = {}
        """By service and member."""
        self._attended: set[str] = set()
        """The living members that a person has put into maintenance as a whole."""

    def begin(self, services: Collection[str]) -> None:
        """Count these services from now on. All living members must be passed to `replace` anew."""
        self._listed = {name: {} for name in services}
        self._gaps = {key: gap for key, gap in self._gaps.items() if key[0] in services}
        self._attended.clear()

    def replace(
        self, name: str, new: Member | None, now: float,
        *, before: Sequence[Instance], after: Sequence[Instance],
    ) -> bool:  # fmt: skip
        """Take the change of a member and its instances; return whether a count may have changed.

        `new` is None if the member is no longer alive.
        """
        if not self._listed:
            return False
        was_attended = name in self._attended
        self._attended.discard(name)
        if is_attended := new is not None and is_taken_out(new):
            self._attended.add(name)
        services = {each.key[1] for each in (*before, *after)} & self._listed.keys()
        for service in services:
            had, has = ([it for it in each if it.key[1] == service] for each in (before, after))
            self._replace(service, name, now, had=had, has=has)
        if was_attended and not is_attended:  # its instances get time to come back
            for key in [(service, name) for service in self._listed]:
                if key in self._gaps:
                    self._gaps[key] = self._gaps[key]._replace(since=now)
        return bool(services) or is_attended is not was_attended

    def count(
        self, away: Iterable[Instance], attended: Collection[str], now: float, return_timeout: float
    ) -> tuple[Mapping[str, int], float]:
        """Return how many instances each service has, and when time alone will change that.

        `away` are the instances in maintenance on missing members, and `attended` the missing
        members that a person has put into maintenance as a whole.
        """
        further = Counter((each.key[1], each.member.name) for each in away)
        valid_until = inf
        for key, gap in list(self._gaps.items()):
            service, member = key
            until = gap.since + (return_timeout if gap.was_withdrawn else RESTART_TIME)
            if gap.was_withdrawn and (member in self._attended or member in attended):
                until = inf
            if now >= until:
                del self._gaps[key]
                continue
            further[key] = max(further[key], gap.present - self._listed[service].get(member, 0))
            valid_until = min(valid_until, until)
        counts = {service: sum(members.values()) for service, members in self._listed.items()}
        for (service, _), count in further.items():
            if service in counts:
                counts[service] += count
        return counts, valid_until

    def _replace(
        self, service: str, member: str, now: float,
        *, had: Sequence[Instance], has: Sequence[Instance],
    ) -> None:  # fmt: skip
        key, present = (service, member), sum(map(_is_present, has))
        self._listed[service].pop(member, None)
        if present:
            self._listed[service][member] = present
        # A deploy may start the new container first, and remove the old one while it is withdrawn.
        is_serving = any(each.is_healthy for each in has)
        gap = self._gaps.get(key)
        if gap is not None and (len(has) >= gap.present or (gap.was_withdrawn and is_serving)):
            del self._gaps[key]
        was_present = list(filter(_is_present, had))
        if len(has) < len(was_present) and key not in self._gaps:
            was_withdrawn = not (is_serving or any(each.is_healthy for each in was_present))
            self._gaps[key] = _Gap(len(was_present), now, was_withdrawn)


def is_taken_out(member: Member) -> bool:
    """Whether a person has put the whole member into maintenance, which then has no time limit."""
    return health_in(member.tags) == "maint" and not member.unattended


def _is_present(instance: Instance) -> bool:
    return instance.is_healthy or (instance.health == "maint" and not instance.is_overdue)
