"""`LeaseStatus`: what `serfctl status` and `serfctl owner` show about one lease."""

import math

from serfd.base.problems import NodeProblem
from serfd.features.failover.leases.circumstances import Circumstances
from serfd.features.failover.leases.lease_problems import LeaseProblems
from serfd.features.failover.leases.lease_report import LeaseReport
from serfd.features.failover.protocol.session import LeaseSession
from serfd.plugin_host.api.plugin_agent import PluginAgent


class LeaseStatus:
    """Collects what the operator should know, and publishes it in `update`. It decides nothing."""

    def __init__(self, agent: PluginAgent, name: str, session: LeaseSession) -> None:
        self.facts = Circumstances()
        self.problems = LeaseProblems(agent, name, session, self.facts)
        """The lease's entries in `serfctl status`."""
        self.listing = LeaseReport(agent, name, session, self.facts)
        """The lease's entry in `serfctl owner`, through which moves and drains reach it."""
        self._errors: dict[object, tuple[str, float]] = {}
        """For each user of the lease, its error and the time from which that is an outage."""
        self.due = math.inf
        """When `update` must be called again even if nothing happens."""

    def set_error(self, user: object, error: str, outage_at: float) -> bool:
        """Record why `user` cannot start or stop the resource; return whether that is news."""
        is_news = (error, outage_at) != self._errors.get(user, ("", math.inf))
        if is_news:
            self._errors[user] = error, outage_at
        return is_news

    def set_condition(self, condition: str, fault: NodeProblem | None) -> bool:
        """Record whether the resource works here, and why not; return whether that is news."""
        is_news = (condition, fault) != (self.facts.condition, self.facts.fault)
        self.facts.condition = condition
        self.facts.fault = fault
        return is_news

    def mark_as_job(self) -> None:
        """Record that the resource is a job."""
        self.facts.is_job = True

    def update(self, now: float) -> None:
        """Publish the present state of the lease, and set `due`."""
        due = self.problems.update(now)
        error = "; ".join(why for why, _ in self._errors.values() if why)
        outage_at = min((at for _, at in self._errors.values()), default=math.inf)
        listing_due = self.listing.update(
            now, error=error, outage=self.problems.outage, outage_at=outage_at
        )
        self.due = min(due, listing_due)
