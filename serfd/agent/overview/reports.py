"""What one member says about itself, and how the answers of all become one `ClusterStatus`."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct

from serfd.agent.asking import NoAnswer
from serfd.agent.overview.values import (
    ClusterDeploy,
    ClusterMaintenance,
    ClusterProblem,
    ClusterStatus,
)
from serfd.agent.services.definitions import NODE
from serfd.agent.services.node_health import TAG
from serfd.agent.services.registry import Registry
from serfd.agent.services.withdrawals import WHOLE_NODE
from serfd.events import Member, Status
from serfd.problems import NodeProblem, printable

LISTED_MAX = 64
"""Problems, and withdrawals, in one member's answer."""

_STEPS_UNDER_WAY = ("draining", "running", "checking")


class Withdrawn(Struct, frozen=True, omit_defaults=True):
    """A `Withdrawal` as other members get it. A later release may know further authors."""

    name: str = ""
    author: str = ""
    by: str = ""
    reason: str = ""
    is_ending: bool = False
    run: str = ""
    job: str = ""
    step: str = ""


class MemberReport(Struct, frozen=True, omit_defaults=True):
    """One member's answer."""

    problems: list[NodeProblem] = []
    withdrawn: list[Withdrawn] = []
    omitted: int = 0


def own_report(problems: Sequence[NodeProblem], registry: Registry) -> MemberReport:
    """Return this node's answer."""
    withdrawals = registry.withdrawals()
    withdrawn = [
        Withdrawn(it.scope.name, it.author, it.by, it.reason, it.is_ending, it.run, it.job, it.step)
        for it in withdrawals
    ]
    if NODE in registry.maintenance() and all(it.scope != WHOLE_NODE for it in withdrawals):
        withdrawn.insert(0, Withdrawn(author="operator"))  # somebody has set the tag by hand
    omitted = len(problems[LISTED_MAX:]) + len(withdrawn[LISTED_MAX:])
    return MemberReport(list(problems[:LISTED_MAX]), withdrawn[:LISTED_MAX], omitted)


def conclude(
    members: Sequence[Member], answers: Mapping[str, MemberReport | NoAnswer]
) -> ClusterStatus:
    """Put together the answers of those members that were asked."""
    reports = {name: it for name, it in sorted(answers.items()) if isinstance(it, MemberReport)}
    unanswered = sorted(answers.keys() - reports.keys())
    withdrawn = {name: report.withdrawn for name, report in reports.items()}
    withdrawn |= {
        it.name: list(_gossiped(it)) for it in members if isinstance(answers.get(it.name), NoAnswer)
    }
    return ClusterStatus(
        _problems(reports),
        *_maintenance_and_deploys(withdrawn),
        answered=len(reports),
        silent=[name for name in unanswered if answers[name] is NoAnswer.SILENT],
        older=[name for name in unanswered if answers[name] is not NoAnswer.SILENT],
        failed=sorted(each.name for each in members if each.status is Status.FAILED),
        omitted={name: report.omitted for name, report in reports.items() if report.omitted},
    )


def _gossiped(member: Member) -> Iterator[Withdrawn]:
    """Gossip tells what a member has withdrawn, but neither who has done so nor why."""
    if member.tags.get(TAG) == "maint":
        yield Withdrawn()
    else:
        yield from (Withdrawn(each.id) for each in member.services if each.health == "maint")


def _problems(reports: Mapping[str, MemberReport]) -> list[ClusterProblem]:
    members: dict[NodeProblem, dict[str, None]] = defaultdict(dict)
    for name, report in reports.items():
        for each in report.problems:
            nodes = () if each.nodes == (printable(name),) else tuple(map(printable, each.nodes))
            kind, cause, remedy = map(printable, (each.kind, each.cause, each.remedy))
            members[NodeProblem(kind, cause, remedy, each.severity, nodes)][name] = None
    found = [
        ClusterProblem(it.kind, it.cause, it.remedy, it.severity, list(names), list(it.nodes))
        for it, names in members.items()
    ]
    return sorted(found, key=lambda each: (each.severity, -len(each.members)))


def _maintenance_and_deploys(
    withdrawn: Mapping[str, Sequence[Withdrawn]],
) -> tuple[list[ClusterMaintenance], list[ClusterDeploy]]:
    members: dict[tuple[str, str, str, str, bool], list[str]] = defaultdict(list)
    steps: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
    for member in sorted(withdrawn):
        for each in withdrawn[member]:
            if each.step in _STEPS_UNDER_WAY:
                steps[printable(each.run), printable(each.job)][member] = each.step
            else:
                author, by, reason = map(printable, (each.author, each.by, each.reason))
                members[printable(each.name), author, by, reason, each.is_ending].append(member)
    return (
        [ClusterMaintenance(*what, members=names) for what, names in members.items()],
        [ClusterDeploy(*which, steps=each) for which, each in steps.items()],
    )
