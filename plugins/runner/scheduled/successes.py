"""`Successes`: ends the problem of a job with `once` when another member has run it with success.

The holder of a job's lease may change between runs. A member on which a run has failed or was
missed lists that as a problem, and may never run the job again. So it asks the others for their
last success. A cluster without problems sends nothing.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import count
from typing import Final

from serfd.hooks import Agent, NoAnswer, Status, Timer, Topic
from serfd.hooks._bundled import request

from ..jobs import Job
from ..outcomes import JobOutcomes
from ..timing import SUCCESS_INTERVAL
from .once import OnceJob

OTHERS_ASKED: Final = 2
"""Members that one round asks besides the holder. The job may have succeeded on an earlier holder,
so all members that can run it are asked in turn."""

_TOPIC: Final = Topic("success", str, float)
"""The question is a job's name; the answer is that job's `JobOutcome.succeeded_at`."""


@dataclass(eq=False, repr=False)
class Successes:
    """Asks other members for the time of a job's last success on them, and tells them its own."""

    agent: Agent
    jobs: Mapping[str, Job]
    once: Mapping[str, OnceJob]
    """The lease of each job with `once`."""
    outcomes: JobOutcomes

    def __post_init__(self) -> None:
        self._rounds = count()
        self._timer = Timer.in_plugin(self.agent, self._inquire)
        self.agent.answer(_TOPIC, self._last_success)
        # After a restart or a partition, the others may have gone on with the job long ago.
        self.agent.on_trust_change(lambda _: self._plan(0))
        self.outcomes.changed = self._plan
        self._plan(0)

    def _troubled(self) -> list[str]:
        """Return the names of the jobs whose failed or missed run is still a problem here."""
        return [name for name in self.once if self.outcomes[name].troubled_at]

    def _plan(self, delay: float = SUCCESS_INTERVAL) -> None:
        if self._troubled():
            self._timer.set_within(delay)

    async def _inquire(self) -> None:
        self._plan()
        self.outcomes.correct_future_dates(self.agent.wall_clock())
        number = next(self._rounds)
        asked = [
            (name, member, request(self.agent, member, _TOPIC, name))
            for name in self._troubled()
            for member in self._members_to_ask(name, number)
        ]
        for name, member, answer in asked:
            at = await answer
            # Only a success since the trouble counts, and the problem may have ended meanwhile.
            if not isinstance(at, NoAnswer) and at >= self.outcomes[name].troubled_at > 0:
                self.outcomes.resolve(name, f"has succeeded on {member}")

    def _members_to_ask(self, name: str, round_number: int) -> list[str]:
        """Return the job's holder, and `OTHERS_ASKED` members that change with each round."""
        me = self.agent.name
        owner = self.once[name].owners.owner(name)
        holder = me if owner is None else owner.name
        members = self.agent.members(status=Status.ALIVE, tags=self.jobs[name].tags)
        others = sorted({member.name for member in members} - {me, holder})
        first = round_number * OTHERS_ASKED % max(1, len(others))
        # The list is doubled so that the slice wraps around its end.
        return sorted({holder, *(others * 2)[first : first + OTHERS_ASKED]} - {me})

    def _last_success(self, member: str, name: str) -> float:
        self.outcomes.correct_future_dates(self.agent.wall_clock())
        return self.outcomes[name].succeeded_at
