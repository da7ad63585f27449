"""`ResourceFailures`: lists a warning from a resource's failure until it works on some member.

A holder finds out that its resource fails only after a while, and forgets that when it lets go or
a reload replaces the resource. Without this class, a resource that fails on each candidate in turn
would never be a warning for long enough to raise an alert (docs/spec/leases.md §11).
"""

from collections.abc import Awaitable, Callable, Iterable

from msgspec import Struct, field
from msgspec.structs import replace

from serfd.agent.cluster_view import ClusterView
from serfd.agent.view.watches import Watch
from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.events import Status
from serfd.features.failover.operations.downtime import REPORTING_VOTERS_MAX
from serfd.features.failover.operations.questions import ReportsQuestion, Survey
from serfd.features.failover.operations.reports import FAILS, ResourceReport
from serfd.system.tasks import Tasks
from serfd.system.timer import Timer
lazy from serfd.agent.agent import Agent

INTERVAL = 10.0
"""Seconds between two questions to the voters about a resource that has failed here."""
FAILOVER_INTERVAL = 1.0
"""Replaces `INTERVAL` while the next holder may yet succeed, so that a prompt failover raises no
alert."""


class _Failure:
    def __init__(
        self, agent: "Agent", report: ResourceReport, fault: NodeProblem, ask: Callable[[], object]
    ) -> None:
        self.report = report
        """This node's latest report about the resource."""
        self.fault = fault
        """What this node has last found wrong while it held the resource."""
        self.has_failed_elsewhere = False
        self.may_be_outdated = False
        """Whether this process was suspended, and has not asked about the resource since."""
        self.timer = Timer(agent.reactor, ask)
        self.problem = ProblemSlot(agent.report_problem)

    @property
    def informants(self) -> set[str]:
        """The members that can tell whether the resource works: its holder, and some voters."""
        return {self.report.holder, *self.report.voters[:REPORTING_VOTERS_MAX]}

    def show(self) -> None:
        """List the warning, in the holder's words for as long as those are true."""
        if self.may_be_outdated and self.report.fault is None:
            self.problem.set(None)
            return
        # Without `may_pass`, the alert is due at once: a failover has been tried, and has not
        # helped.
        problem = replace(self.fault, may_pass=not self.has_failed_elsewhere)
        # This node has let go, or has started the resource again and does not know yet if it works.
        if self.report.fault is None:
            cause = (
                f"{problem.subject} failed here, and has worked on no member since. "
                f"Last warning: {problem.cause}"
            )
            remedy = "fix the cause, which the log shows; serfctl owner shows who holds it now"
            problem = replace(problem, cause=cause, remedy=remedy)
        self.problem.set(problem)


class ResourceFailures(Struct, eq=False):
    """Lists the resources that have failed on this node; asks nobody while there are none.

    `survey` asks living members. `ended` gets the plugin and name when a warning ends.
    """

    _agent: "Agent"
    _survey: Callable[[Iterable[str], ReportsQuestion], Awaitable[Survey]]
    _ended: Callable[[tuple[str, str]], None]
    _by_resource: dict[tuple[str, str], _Failure] = {}
    _living: Watch | None = None
    """The living members; None while no resource has failed."""
    _questions: Tasks = field(default_factory=Tasks)
    """Never cancelled: an answer during the stop may still end an alert."""
    _is_stopped: bool = False

    def has_failed(self, report: ResourceReport) -> bool:
        """Whether the resource of this node's report has failed here, and has not worked since."""
        return report.resource in self._by_resource

    def changed(self, report: ResourceReport) -> None:
        """Take a new report of one of this node's leases."""
        key = report.resource
        failure = self._by_resource.get(key)
        if failure is None:
            if report.fault is None:
                return
            failure = self._by_resource[key] = _Failure(
                self._agent, report, report.fault, lambda: self._begin_question(key)
            )
            if self._living is None:
                self._living = ClusterView(self._agent).watch(
                    lambda member: member.status is Status.ALIVE, self._ask_returned, trusted=False
                )
                self._living.changes()  # the first call returns all members
        # It works here again, or all candidates are in maintenance, so that it need not run.
        if report.fault is None and (report.is_working or report.is_taken_out):
            self.end(key)
            return
        failure.report, failure.fault = report, report.fault or failure.fault
        failure.show()
        self._plan_question(failure, FAILOVER_INTERVAL)

    def end(self, key: tuple[str, str]) -> None:
        """End the warning about a resource, if there is one."""
        failure = self._by_resource.pop(key, None)
        if failure is not None:
            failure.timer.cancel()
            failure.problem.set(None)
            self._ended(key)
        if self._living is not None and not self._by_resource:
            self._living.close()
            self._living = None

    def stop(self) -> None:
        """Ask no more."""
        self._is_stopped = True
        for failure in self._by_resource.values():
            failure.timer.cancel()

    def _ask_returned(self, living: Watch) -> None:
        """Ask at once when a partition ends, before a reporter posts an outdated warning."""
        returned = {name for name, (before, _) in living.changes().items() if before is None}
        for failure in self._by_resource.values():
            if returned & failure.informants:
                self._plan_question(failure, 0.0)

    def _plan_question(self, failure: _Failure, delay: float) -> None:
        if not self._is_stopped:
            failure.timer.set_within(delay)

    def _begin_question(self, key: tuple[str, str]) -> None:
        _ = self._questions.start(self._ask(key), "Asking about a failed resource")

    async def _ask(self, key: tuple[str, str]) -> None:
        """Ask the holder and voters; end the warning if the resource works, or else ask again."""
        failure = self._by_resource[key]
        lease_key = failure.report.key
        # The resource may have worked elsewhere during a suspension, and so have ended its alert.
        is_catching_up = self._agent.outages.situation().is_catching_up
        if is_catching_up:
            failure.may_be_outdated = True
            failure.show()
        others = sorted(failure.informants - {self._agent.name})
        found = await self._survey(others, ReportsQuestion(*key))
        if self._by_resource.get(key) is not failure:  # it has ended during the question
            return
        reports = found.about(lease_key)
        is_failing_here = failure.report.fault is not None
        works_elsewhere = any(report.is_working for report in reports)
        if works_elsewhere and not is_failing_here:
            self.end(key)
            return
        failure.has_failed_elsewhere |= any(report.condition == FAILS for report in reports)
        failure.may_be_outdated = is_catching_up
        failure.show()
        # Ask often only while a failover may be about to end the warning.
        is_decided = (is_failing_here or failure.has_failed_elsewhere) and not is_catching_up
        self._plan_question(failure, INTERVAL if is_decided else FAILOVER_INTERVAL)
