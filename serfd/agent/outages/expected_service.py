"""Decides whether an expected service is down, or short of instances.

Without a healthy instance it is down, after a grace for restarts. It is excused if planned work
(maintenance, a reboot or a deploy) took its last healthy instance and covers the expected number.
What is down stays down until it serves again, or a person takes it out.
"""

from collections import Counter
from collections.abc import Collection
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import replace

from serfd.agent.outages.outage import UNMET, Outage
from serfd.agent.outages.presence import REMEMBERED_MAX, Gap, InstanceCounts
from serfd.base.problem_ids import due_to_any, problem_id
from serfd.base.problems import NodeProblem, printable
from serfd.base.text import some_names

NAMED_MAX = 5
"""The most members that a shortage names; it counts the others."""


class ServiceRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a node has to remember of one expected service."""

    expected: int = 0
    """How many instances were expected."""
    last: tuple[str, ...] = ()
    """The members that had the last healthy instances, and those whose instances are to blame."""
    down_at: float | None = None
    """When the grace of a service that does not serve ends; None if it serves, or is excused."""
    is_down: bool = False
    is_short: bool = False
    """Whether too few instances are present, and the cluster has had its time to start."""
    gaps: dict[str, Gap] = {}
    """By member, the instances that have vanished but still count as present."""
    lost: dict[str, int] = {}
    """By member, how many instances it had before it lost one that no longer counts as present."""

    def shifted(self, seconds: float) -> ServiceRecord:
        """Return the record for a clock that is so many seconds ahead."""
        gaps = {name: replace(gap, since=gap.since + seconds) for name, gap in self.gaps.items()}
        down_at = None if self.down_at is None else self.down_at + seconds
        return replace(self, down_at=down_at, gaps=gaps)


def judged(
    record: ServiceRecord,
    counts: InstanceCounts,
    broken: Collection[Outage],
    *,
    expected: int,
    now: float,
    starts_until: float,
) -> ServiceRecord:
    """Return the record after a look at the service, with `is_down` as the verdict.

    `broken` are the outages of its instances. Until `starts_until`, it may not have started yet.
    """
    # A service that serves starts afresh: only where it runs is remembered.
    if counts.healthy:
        return ServiceRecord(expected=expected, last=_first_remembered(counts.healthy))
    last = record.last
    # With web = 3, draining all three instances is planned. If one is drained and two vanish, it is
    # not. Nor is it if the last healthy one was on a member without planned work.
    is_covered = counts.planned.total() >= expected
    is_planned = is_covered and all(counts.planned[member] for member in last) and not broken
    # Starting a reboot or a deploy does not end an outage. Only a person does, by taking out all
    # members in `last`, or by changing the expected number to one that the planned work covers.
    stays_down = record.is_down and record.expected == expected
    if is_planned and (not stays_down or (last and counts.taken_out.issuperset(last))):
        return ServiceRecord(expected=expected, last=last)
    # The grace is fixed at the first look that finds the service neither serving nor excused.
    down_at = record.down_at
    if down_at is None:
        down_at = max(now, counts.restarts_until, starts_until)
    # If instances are down, their own grace (`is_pending`) decides instead of `down_at`.
    is_due = not all(outage.is_pending for outage in broken) if broken else now >= down_at
    if is_down := record.is_down or is_due:
        # The members with broken instances must then be taken out too, to end the outage.
        last = _first_remembered({*last, *(outage.member for outage in broken)})
    return ServiceRecord(expected=expected, last=last, down_at=down_at, is_down=is_down)


def shortage(
    service: str,
    expected: int,
    counts: InstanceCounts,
    broken: Collection[Outage],
    losers: Collection[str],
) -> NodeProblem:
    """Return the problem that a service has too few instances.

    `broken` are the outages of its instances. If they explain the whole shortage, the problem names
    one of them as its cause (`due_to`). `losers` are the members that have lost an instance.
    """
    cause = f"{service} has {counts.present} of {expected} expected instances"
    if withdrawn := counts.withdrawn.total():
        cause += f", {withdrawn} of them in maintenance"
    down = Counter(outage.member for outage in broken)
    if names := sorted(name for name in losers if name not in down):
        verb = "have lost instances" if names[1:] else "has lost an instance"
        cause += f"; {some_names(names, NAMED_MAX)} {verb}"
    remedy = "repair or start an instance on any member, or lower expected_instances here"
    due_to = ""
    # Would the number be met if the broken instances worked? The instance of a member that has just
    # failed is both down and awaited, so it is present already and is not added again.
    if counts.present + (down - counts.awaited).total() >= expected:
        first = min(broken, key=attrgetter("key"))
        if first.since is None:  # its member runs
            due_to = problem_id(first.kind, first.problem.subject)
        else:
            due_to = due_to_any([first.member])
    return NodeProblem(UNMET, printable(cause), remedy, subject=service, due_to=due_to)


def _first_remembered(members: Collection[str]) -> tuple[str, ...]:
    return tuple(sorted(members)[:REMEMBERED_MAX])
