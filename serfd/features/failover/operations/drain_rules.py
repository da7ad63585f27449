"""What the reports about one resource mean for a drain of this node (docs/spec/draining.md).

`me` is this node's name, `reports` has each member's report by name, and `answering` names the
living members that were not silent.
"""

from collections.abc import Collection

from serfd.features.failover.operations.reports import (
    DECIDING,
    HANDING_OVER,
    HELD,
    RELEASING,
    TAKING,
    Reports,
    ResourceReport,
)
from serfd.features.services.drain.held_resources import DrainObstacle


def obstacles(me: str, reports: Reports, answering: Collection[str]) -> list[DrainObstacle]:
    """Return the members that may count on this node as their successor.

    n1 is drained, and lets go because n2 would take over. If n2 were drained while n1 is still
    stopping, nobody would run the resource. So n2 takes it first, and then keeps it. That also
    holds if n2 has become unfit since n1 let go.
    """
    own = reports[me]
    others = {name: report for name, report in reports.items() if name != me}
    # Another member that is not being drained can run it, so nobody depends on this node. If that
    # member is drained later, its own drain sees this one.
    if any(_may_run(report) and not report.drain for report in others.values()):
        return []
    # This node cannot take it over, and so is no successor, unless it is merely unfit.
    if not _may_run(own):
        if not own.is_last_resort:
            return []
        # No holder lets go for an unfit member, so only one that has done so counts on it.
        others = {
            name: report for name, report in others.items() if report.state not in (HELD, TAKING)
        }
    deciding = [
        name for name, report in others.items() if report.drain == DECIDING and _may_run(report)
    ]
    if deciding:  # of two drains at the same moment, the first by name goes first
        why = f"it is being drained too, and is a candidate for {own.subject}"
        return [DrainObstacle(name, why, keeps_claim=me < name) for name in deciding]
    # This node has taken over already, or cannot for lack of a quorum: waiting would not help.
    if own.state in (HELD, TAKING) or len(set(own.voters).intersection(answering)) < own.quorum:
        return []
    # A member that is stopping the resource counts on a successor even without a drain, but is
    # then not waited for if its stop fails (`problem`).
    return [
        DrainObstacle(name, f"it is handing {own.subject} over to {me}", keeps_claim=False)
        for name, report in others.items()
        if report.drain == HANDING_OVER or (report.state == RELEASING and not report.problem)
    ]


def needed_vote(
    me: str, reports: Reports, *, answering: Collection[str], in_maintenance: Collection[str]
) -> str:
    """Return a warning if a resource has no quorum without this node and other drained ones.

    A witness whose configuration lacks the resource has no report. If this node is one, it uses
    another voter's report. Any other counts as drained if it is `in_maintenance`.
    """
    own = reports.get(me) or max(reports.values(), key=lambda report: me in report.voters)
    drained = {name for name, report in reports.items() if report.drain}
    drained.update(name for name in in_maintenance if name not in reports)
    others = [name for name in own.voters if name != me and name in answering]
    staying = [name for name in others if name not in drained]
    # A follower has its leader's voters, so the warning about the leader covers both.
    if own.leader or own.quorum < 2 or me not in own.voters or len(staying) >= own.quorum:
        return ""
    also = "".join(f" and {name}" for name in others if name in drained)
    return (
        f"{own.subject} has no holder while serfd is stopped on {me}{also}: its quorum "
        f"is {own.quorum}, and the voters that remain are: {', '.join(staying) or 'none'}"
    )


def _may_run(report: ResourceReport) -> bool:
    """Whether a member runs the resource, or nothing hinders it from taking that over."""
    return not report.why_unmovable or report.state in (HELD, TAKING)
