"""`RollbackWatch`: ends the problem of a failed deploy when `converge` has undone that deploy.

Version 2 fails, and all members go back to version 1 by themselves. n1 still lists the failure as a
problem. It asks the others for their versions, and ends the problem once all living members have
version 1. Otherwise the problem would stay until the next deploy, with nothing left to repair.
"""

from collections.abc import Mapping

from serfd.hooks import Agent, Timer
from serfd.hooks._bundled import may_act, situation_of

from ..jobs import Job
from ..outcomes import JobOutcomes
from ..timing import ROLLBACK_INTERVAL
from .catch_up import CatchUp


class RollbackWatch:
    """Asks the other members for their versions while this one has such a problem."""

    def __init__(
        self,
        agent: Agent,
        jobs: Mapping[str, Job],
        outcomes: JobOutcomes,
        catch_ups: Mapping[str, CatchUp],
    ) -> None:
        """`catch_ups` has the `CatchUp` of each service, by its name in lower case."""
        self._agent = agent
        self._outcomes = outcomes
        self._catch_up_by_job = {
            name: catch_ups[job.service] for name, job in jobs.items() if job.converge
        }
        self._timer = Timer.in_plugin(agent, self._look)
        self.plan()

    def plan(self) -> None:
        """Look again after `ROLLBACK_INTERVAL`, if a deploy with `converge` is a problem here."""
        if any(self._outcomes[name].failure for name in self._catch_up_by_job):
            self._timer.set_within(ROLLBACK_INTERVAL)

    async def _look(self) -> None:
        """End the problem of each failed job whose service has the wanted version everywhere."""
        self.plan()
        if not may_act.may_take_turns(situation_of(self._agent)):
            return
        for name, catch_up in self._catch_up_by_job.items():
            outcome = self._outcomes[name]
            is_undone = outcome.failure and await catch_up.have_all_converged()
            if is_undone and self._outcomes[name] == outcome:  # no deploy has failed meanwhile
                self._outcomes.resolve(name, "has left no member with a wrong version")
