"""`Downtime`: keeps the outage of a resource listed until some member has started the resource.

A lease reports that nobody holds it, and a holder reports that its start keeps failing. Both do so
only after a delay, and begin anew when the holder changes or a reload replaces the lease. Without
this class, a resource that no candidate can start would seem well after each such change.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from serfd.base.problems import NodeProblem, ProblemSet, printable
from serfd.events import Status
from serfd.features.failover.operations.questions import ReportsQuestion, Survey
from serfd.features.failover.operations.reports import HELD, RELEASED, ResourceReport
from serfd.system.tasks import Tasks
from serfd.system.timer import Timer
lazy from serfd.agent.agent import Agent

INTERVAL = 1.0
"""Seconds between two looks at the resources that are down, or have a problem."""
RELOAD = 5.0
"""Seconds for which a resource stays down without a lease, so that a reload ends no outage."""
REPORTING_VOTERS_MAX = 7
"""How many of a resource's first voters list its outage, besides its holder."""


class Down(NamedTuple):
    """A resource that no member has started."""

    outage_at: float
    """When the resource has been down for long enough to be an outage, on the reactor's clock."""
    seen_at: float
    """When this node last had a report about it."""
    is_doubtful: bool
    """Whether this node has lacked a quorum, and has had no other sign of the outage since. The
    voters that it could not reach may have had a holder all the time."""


class ResourceFacts(NamedTuple):
    """What this node sees of one resource at one moment."""

    report: ResourceReport | None = None
    """The report of its own lease; None while it has none, as during a reload."""
    reported: str = ""
    """The kind of the outage that the lease or the holder reports itself; empty if none does."""
    is_reporting_voter: bool = False
    """Whether this node is among the first `REPORTING_VOTERS_MAX` voters."""
    may_run_elsewhere: bool = False
    """Whether another member has the lease, or enough voters are alive to have granted it."""


def next_down(down: Down | None, facts: ResourceFacts, now: float) -> Down | None:
    """Return what is known of a resource after a look at it; None if it is not down."""
    report = facts.report
    if report is None:  # the lease is gone: a reload if it is back within `RELOAD`, else a removal
        return down if down is not None and now < down.seen_at + RELOAD else None
    # It has started here (`HELD`), or need not run because all candidates are in maintenance.
    if report.state == HELD or report.is_taken_out:
        return None
    # It is an outage already. Remember that, for the time when the lease stops reporting it.
    if facts.reported and facts.is_reporting_voter:
        return _still_down(down, now, now, is_doubtful=facts.reported == "quorum")
    # This node holds it, and its start has failed.
    if report.outage_at is not None:
        return _still_down(down, report.outage_at, now)
    # No sign either way. A new holder alone ends nothing: `_ask` must hear that it has started.
    return None if down is None else down._replace(seen_at=now)


def needs_problem(down: Down | None, facts: ResourceFacts, now: float) -> bool:
    """Whether the resource has an outage that nothing else on this node reports."""
    if down is None or now < down.outage_at or facts.reported:
        return False
    return not (down.is_doubtful and facts.may_run_elsewhere)


@dataclass(eq=False, repr=False)
class Downtime:
    """Lists the outages of resources that their leases do not; asks nobody while none is down.

    `reports` returns this node's current reports, and `survey` asks living members.
    """

    _agent: Final["Agent"]
    _reports: Callable[[], Collection[ResourceReport]]
    _survey: Callable[[Iterable[str], ReportsQuestion], Awaitable[Survey]]

    def __post_init__(self) -> None:
        self._problems = ProblemSet(self._agent.report_problem)
        """By subject, a problem for each outage in `_down` that its lease does not report."""
        self._down: dict[str, Down] = {}
        self._subjects_being_asked: set[str] = set()
        self._timer = Timer(self._agent.reactor, self._look)
        self._questions = Tasks()
        """Never cancelled: the voters must hear of a failed start, even if serfd stops next."""
        self._is_stopped = False

    def changed(self, report: ResourceReport) -> None:
        """Take a new report of one of this node's leases."""
        if report.subject in self._down or report.outage_at is not None:
            self._plan_look(0.0)
        elif report.problem:
            # The problem may turn into an outage without a new report, so keep looking.
            self._plan_look(INTERVAL)

    def told(self, report: ResourceReport, outage_in: float) -> None:
        """A holder has failed to start a resource, which is an outage in `outage_in` seconds."""
        self._record_down(report.subject, self._agent.reactor.seconds() + outage_in)
        self._plan_look(INTERVAL)

    def stop(self) -> None:
        """Look and ask no more."""
        self._is_stopped = True
        self._timer.cancel()

    def _plan_look(self, delay: float) -> None:
        if not self._is_stopped:
            self._timer.set_within(delay)

    def _record_down(self, subject: str, outage_at: float) -> None:
        """Record that a resource is down beyond doubt, and is an outage by `outage_at`."""
        now = self._agent.reactor.seconds()
        self._down[subject] = _still_down(self._down.get(subject), outage_at, now)

    def _look(self) -> None:
        """Update which resources are down, ask other members about them, and list the outages."""
        # While a reload replaces a lease, there are two reports, or none for a moment. The one that
        # runs the resource is sorted last, and so wins in `own`.
        reports = sorted(self._reports(), key=lambda lease: lease.state != RELEASED)
        own = {report.subject: report for report in reports if report.voters}
        now = self._agent.reactor.seconds()
        listed = self._problems.current
        # The outages that others on this node list. Those of this class are left out, or it would
        # take them for the lease's, and withdraw them.
        reported = {
            problem.subject: problem.kind
            for problem in self._agent.problems()
            if problem.is_outage
            and problem.subject in own
            and not _is_alike(problem, listed.get(problem.subject))
        }
        for subject in {**own, **self._down}:
            facts = self._facts(own.get(subject), reported.get(subject, ""))
            down = next_down(self._down.get(subject), facts, now)
            if down is None:
                self._down.pop(subject, None)
                continue
            self._down[subject] = down
            if (
                facts.report is not None
                and facts.report.holder
                and subject not in self._subjects_being_asked
            ):
                question = self._ask(facts.report, down.outage_at - now)
                _ = self._questions.start(question, f"Asking about {subject}")
        for subject in sorted({*map(str, listed), *self._down}):
            facts = self._facts(own.get(subject), reported.get(subject, ""))
            is_needed = needs_problem(self._down.get(subject), facts, now)
            self._problems.set(subject, _problem(subject) if is_needed else None)
        if self._down or any(report.problem for report in own.values()):
            self._plan_look(INTERVAL)

    def _facts(self, report: ResourceReport | None, reported: str) -> ResourceFacts:
        if report is None:
            return ResourceFacts()
        is_reporting_voter = self._agent.name in report.voters[:REPORTING_VOTERS_MAX]
        return ResourceFacts(report, reported, is_reporting_voter, self._may_run_elsewhere(report))

    def _may_run_elsewhere(self, report: ResourceReport) -> bool:
        if report.holder:
            return report.holder != self._agent.name
        voters = filter(None, map(self._agent.member, report.voters))
        return sum(voter.status is Status.ALIVE for voter in voters) >= report.quorum

    async def _ask(self, report: ResourceReport, outage_in: float) -> None:
        """Tell the voters that the start fails here, or ask the holder whether it has succeeded."""
        subject = report.subject
        is_failing_here = report.outage_at is not None
        members = report.voters[:REPORTING_VOTERS_MAX] if is_failing_here else (report.holder,)
        others = [name for name in members if name != self._agent.name]
        self._subjects_being_asked.add(subject)
        try:
            ask = ReportsQuestion(
                report.plugin,
                report.name,
                outage_in=max(0.0, outage_in) if is_failing_here else None,
            )
            found = await self._survey(others, ask)
        finally:
            self._subjects_being_asked.discard(subject)
        states = [lease.state for lease in found.about(report.key)]
        if not is_failing_here and HELD in states:
            self._down.pop(subject, None)
            self._problems.set(subject, None)
        elif states and subject in self._down and self._down[subject].is_doubtful:
            # The holder answers, and has not started the resource, so the doubt is over. `inf`
            # leaves `outage_at` as it is, because the earlier time counts.
            self._record_down(subject, inf)
            self._plan_look(0.0)


def _still_down(
    down: Down | None, outage_at: float, now: float, *, is_doubtful: bool = False
) -> Down:
    return Down(outage_at if down is None else min(down.outage_at, outage_at), now, is_doubtful)


def _problem(subject: str) -> NodeProblem:
    cause = printable(f"{subject} is down: it runs nowhere until a candidate's start succeeds")
    remedy = "run serfctl owner to see which member is starting it, and fix the error shown there"
    return NodeProblem("owner", cause, remedy, subject=subject, is_outage=True)


def _is_alike(listed: NodeProblem, kept: NodeProblem | None) -> bool:
    """Whether a listed problem is a copy of `kept`. The list puts the node's name in `nodes`."""
    return kept is not None and replace(listed, nodes=kept.nodes) == kept
