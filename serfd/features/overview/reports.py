"""What one member says about itself, and how the answers of all become one `ClusterStatus`."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct

from serfd.agent.asking import NoAnswer
from serfd.agent.outages.values import UNMET
from serfd.events import Member, health_in
from serfd.features.overview.values import (
    ClusterDeploy,
    ClusterMaintenance,
    ClusterProblem,
    ClusterStatus,
)
from serfd.features.services.definitions import NODE
from serfd.features.services.registry import Registry
from serfd.features.services.withdrawals import WHOLE_NODE
from serfd.problems import NodeProblem, printable, urgency, with_printable_text

LISTED_MAX = 64
"""The most problems in one member's answer, and also the most withdrawals and deploys."""


class Withdrawn(Struct, frozen=True, omit_defaults=True):
    """A `Withdrawal` as other members get it. A later release may know further authors."""

    name: str = ""
    author: str = ""
    by: str = ""
    reason: str = ""
    is_ending: bool = False


class DeployStep(Struct, frozen=True):
    """How far one member has come in a rolling deploy."""

    run: str
    job: str
    step: str


class MemberReport(Struct, frozen=True, omit_defaults=True):
    """What one member says about itself when another collects the status of the cluster."""

    problems: list[NodeProblem] = []
    withdrawn: list[Withdrawn] = []
    deploys: list[DeployStep] = []
    omitted: int = 0
    unmet: dict[str, int] = {}
    """How many instances the member expects of each service of which it reports too few."""


def own_report(
    problems: list[NodeProblem],
    registry: Registry,
    deploys: list[DeployStep],
    expected: Mapping[str, int] = {},
) -> MemberReport:
    """Return this node's problems, withdrawals and deploys, each cut to `LISTED_MAX` entries."""
    withdrawals, runs = registry.withdrawals(), {each.run for each in deploys}
    withdrawn = [
        Withdrawn(each.scope.name, each.author, each.by, each.reason, each.is_ending)
        for each in withdrawals
        if each.run not in runs
    ]
    if NODE in registry.maintenance() and all(it.scope != WHOLE_NODE for it in withdrawals):
        withdrawn.insert(0, Withdrawn(author="operator"))  # somebody has set the tag by hand
    omitted = sum(len(each[LISTED_MAX:]) for each in (problems, withdrawn, deploys))
    short = {each.subject for each in problems[:LISTED_MAX] if each.kind == UNMET}
    unmet = {service: count for service, count in expected.items() if service in short}
    return MemberReport(
        problems[:LISTED_MAX], withdrawn[:LISTED_MAX], deploys[:LISTED_MAX], omitted, unmet
    )


def conclude(
    members: Sequence[Member],
    answers: Mapping[str, MemberReport | NoAnswer],
    expected: Mapping[str, int] = {},
) -> ClusterStatus:
    """Combine the members' answers into one status, which still lacks `failed` and `outages`.

    `expected` has the expectations of this node.
    """
    reports = {name: it for name, it in sorted(answers.items()) if isinstance(it, MemberReport)}
    unanswered = sorted(answers.keys() - reports.keys())
    withdrawn = {name: report.withdrawn for name, report in reports.items()}
    withdrawn |= {
        it.name: list(_gossiped(it)) for it in members if isinstance(answers.get(it.name), NoAnswer)
    }
    counts = [*expected.items(), *(it for each in reports.values() for it in each.unmet.items())]
    return ClusterStatus(
        _problems(reports),
        _maintenance(withdrawn),
        _deploys(reports),
        answered=len(reports),
        silent=[name for name in unanswered if answers[name] is NoAnswer.SILENT],
        older=[name for name in unanswered if answers[name] is not NoAnswer.SILENT],
        failed=[],
        omitted={name: report.omitted for name, report in reports.items() if report.omitted},
        expected_instances=dict(sorted(counts)),  # the highest of each service comes last
    )


def _gossiped(member: Member) -> Iterator[Withdrawn]:
    """Gossip tells what a member has withdrawn, but neither who has done so nor why."""
    if health_in(member.tags) == "maint":
        yield Withdrawn()
    else:
        yield from (Withdrawn(each.id) for each in member.services if each.health == "maint")


def _problems(reports: Mapping[str, MemberReport]) -> list[ClusterProblem]:
    members: dict[NodeProblem, dict[str, None]] = defaultdict(dict)
    for name, report in reports.items():
        for each in report.problems:
            nodes = () if each.nodes == (printable(name),) else tuple(map(printable, each.nodes))
            members[with_printable_text(each, nodes)][name] = None
    return [
        ClusterProblem(
            it.kind,
            it.cause,
            it.remedy,
            it.severity,
            list(members[it]),
            list(it.nodes),
            it.subject,
            it.is_outage,
            it.may_pass,
            it.due_to,
        )
        for it in sorted(members, key=lambda each: (urgency(each), -len(members[each])))
    ]


def _maintenance(withdrawn: Mapping[str, Sequence[Withdrawn]]) -> list[ClusterMaintenance]:
    members: dict[Withdrawn, list[str]] = defaultdict(list)
    for member in sorted(withdrawn):
        for each in withdrawn[member]:
            name, author, by, reason = map(
                printable, (each.name, each.author, each.by, each.reason)
            )
            members[Withdrawn(name, author, by, reason, each.is_ending)].append(member)
    return [
        ClusterMaintenance(it.name, it.author, it.by, it.reason, it.is_ending, names)
        for it, names in members.items()
    ]


def _deploys(reports: Mapping[str, MemberReport]) -> list[ClusterDeploy]:
    steps: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
    for member, report in reports.items():
        for each in report.deploys:
            steps[printable(each.run), printable(each.job)][member] = printable(each.step)
    return [ClusterDeploy(run, job, found) for (run, job), found in steps.items()]
