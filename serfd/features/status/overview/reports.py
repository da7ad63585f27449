"""What one member says about itself, and how the answers of all become one `ClusterStatus`."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct, structs

from serfd.agent.asking import NoAnswer
from serfd.agent.outages.outage import UNMET
from serfd.base.problems import NodeProblem, printable, urgency, with_printable_text
from serfd.events import LIVING, Member, health_in
from serfd.features.services.definitions import NODE
from serfd.features.services.registry import Registry
from serfd.features.services.withdrawals import WHOLE_NODE
from serfd.features.status.overview.cluster_status import (
    ClusterDeploy,
    ClusterMaintenance,
    ClusterProblem,
    ClusterStatus,
)

LISTED_MAX = 64
"""The most problems in one member's answer, and also the most withdrawals and deploys."""


class Withdrawn(Struct, frozen=True, omit_defaults=True):
    """A `Withdrawal` as other members get it. A later release may know further authors."""

    name: str = ""  # the instance or service; empty for the whole node
    author: str = ""
    by: str = ""  # who has asked, such as `ada on n1`
    reason: str = ""
    is_ending: bool = False  # it ends as soon as the checks pass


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
    """How many entries the three lists lack because of `LISTED_MAX`."""
    unmet: dict[str, int] = {}
    """How many instances the member expects of each service of which it reports too few."""


def askable(members: Sequence[Member], me: str) -> list[str]:
    """Return the names of the living members, and of this node even if it has left."""
    return [member.name for member in members if member.status in LIVING or member.name == me]


def own_report(
    problems: list[NodeProblem],
    registry: Registry,
    deploys: list[DeployStep],
    expected: Mapping[str, int] = {},
) -> MemberReport:
    """Return this node's problems, withdrawals and deploys, each cut to `LISTED_MAX` entries."""
    withdrawals = registry.withdrawals()
    # A withdrawal that one of these deploys has made is left out, because the deploy is listed.
    runs = {deploy.run for deploy in deploys}
    withdrawn = [
        Withdrawn(
            withdrawal.scope.name,
            withdrawal.author,
            withdrawal.by,
            withdrawal.reason,
            withdrawal.is_ending,
        )
        for withdrawal in withdrawals
        if withdrawal.run not in runs
    ]
    # The whole node is in maintenance, but no withdrawal accounts for that.
    if NODE in registry.maintenance() and all(
        withdrawal.scope != WHOLE_NODE for withdrawal in withdrawals
    ):
        withdrawn.insert(0, Withdrawn(author="operator"))  # `health=maint` was set by hand
    omitted = sum(len(entries[LISTED_MAX:]) for entries in (problems, withdrawn, deploys))
    short_services = {problem.subject for problem in problems[:LISTED_MAX] if problem.kind == UNMET}
    unmet = {service: count for service, count in expected.items() if service in short_services}
    return MemberReport(
        problems[:LISTED_MAX], withdrawn[:LISTED_MAX], deploys[:LISTED_MAX], omitted, unmet
    )


def conclude(
    members: Sequence[Member],
    answers: Mapping[str, MemberReport | NoAnswer],
    expected: Mapping[str, int] = {},
) -> ClusterStatus:
    """Combine the members' answers into one status, which still lacks `failed` and `outages`.

    `expected` has the number of instances that this node's settings expect of each service.
    """
    reports = {
        name: answer for name, answer in sorted(answers.items()) if isinstance(answer, MemberReport)
    }
    unanswered = sorted(answers.keys() - reports.keys())
    withdrawn = {name: report.withdrawn for name, report in reports.items()}
    withdrawn |= {
        member.name: list(_gossiped(member))
        for member in members
        if isinstance(answers.get(member.name), NoAnswer)
    }
    counts = list(expected.items())
    counts += [count for report in reports.values() for count in report.unmet.items()]
    return ClusterStatus(
        _problems(reports),
        _maintenance(withdrawn),
        _deploys(reports),
        answered=len(reports),
        silent=[name for name in unanswered if answers[name] is NoAnswer.SILENT],
        # These members run, but their release does not know the question.
        older=[name for name in unanswered if answers[name] is not NoAnswer.SILENT],
        failed=[],
        omitted={name: report.omitted for name, report in reports.items() if report.omitted},
        expected_instances=dict(sorted(counts)),  # the highest of each service comes last
    )


def _gossiped(member: Member) -> Iterator[Withdrawn]:
    """Yield the withdrawals of a member that has not answered, as far as gossip shows them."""
    if health_in(member.tags) == "maint":
        yield Withdrawn()
    else:
        yield from (
            Withdrawn(service.id) for service in member.services if service.health == "maint"
        )


def _problems(reports: Mapping[str, MemberReport]) -> list[ClusterProblem]:
    """Merge equal problems of several members; the most urgent and widespread come first."""
    members: dict[NodeProblem, dict[str, None]] = defaultdict(dict)
    for name, report in reports.items():
        for problem in report.problems:
            # Drop the nodes of a problem that concerns only its reporter, so that the same problem
            # on several members compares equal.
            is_own = problem.nodes == (printable(name),)
            nodes = () if is_own else tuple(map(printable, problem.nodes))
            members[with_printable_text(problem, nodes)][name] = None
    ranked = sorted(members, key=lambda found: (urgency(found), -len(members[found])))
    return [_cluster_problem(shared, list(members[shared])) for shared in ranked]


def _cluster_problem(shared: NodeProblem, members: list[str]) -> ClusterProblem:
    fields = structs.asdict(shared) | {"nodes": list(shared.nodes)}
    return ClusterProblem(members=members, **fields)


def _maintenance(withdrawn: Mapping[str, Sequence[Withdrawn]]) -> list[ClusterMaintenance]:
    members: dict[Withdrawn, list[str]] = defaultdict(list)
    for member in sorted(withdrawn):
        for withdrawal in withdrawn[member]:
            shown = Withdrawn(
                printable(withdrawal.name),
                printable(withdrawal.author),
                printable(withdrawal.by),
                printable(withdrawal.reason),
                withdrawal.is_ending,
            )
            members[shown].append(member)
    return [
        ClusterMaintenance(members=names, **structs.asdict(entry))
        for entry, names in members.items()
    ]


def _deploys(reports: Mapping[str, MemberReport]) -> list[ClusterDeploy]:
    steps: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
    for member, report in reports.items():
        for deploy in report.deploys:
            steps[printable(deploy.run), printable(deploy.job)][member] = printable(deploy.step)
    return [ClusterDeploy(run, job, found) for (run, job), found in steps.items()]
