"""`RefusedReload`: a reload that has failed, which the sender of a SIGHUP cannot be told."""

from serfd.agent.agent import Agent
from serfd.base.problems import NodeProblem, ProblemSlot


class RefusedReload:
    """Lists the last reload as a problem if it has failed, and records that in the history."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._problem = ProblemSlot(agent.report_problem)

    def failed(self, why: str) -> None:
        """Note that a reload has failed, so that the daemon runs with outdated settings."""
        cause = f"the last reload has failed: {why}"
        remedy = "fix the configuration and reload; until then, serfd may fail to restart"
        self._agent.record("reload", f"reload failed: {why}")
        self._problem.set(
            NodeProblem("reload", cause, remedy, subject="configuration", may_pass=False)
        )

    def succeeded(self) -> None:
        """Note that a reload has succeeded, which ends the problem."""
        if self._problem.current is not None:
            self._agent.record("reload", "reload succeeded")
            self._problem.set(None)
