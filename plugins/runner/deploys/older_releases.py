"""What deploys need only because members run, or have run, an older serfd.

n2 waits for n1, which runs 0.3.0 and cannot answer the status poll. So n2 sends it a request that
no job accepts, and learns from the answer whether n1 has the job. If n1 lacks it, n2 goes on.
Without that question, n2 would wait for a report that never comes.
"""

from collections.abc import Collection, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from serfd.hooks import Agent, CommandError, NoAnswer, Topic
from serfd.hooks._bundled import answer_time, request

from ..messages import RUN, MessageGate, Start
from ..timing import OLD_ANSWER_TIME
from .deploy_store import DeployStore
from .records import EXPECTED
from .status_poll import StatusPoll
from .steps import DeployState, Step

PENDING: Final = Topic("catch-up", str, bool)
"""The only question about catching up with a missed deploy that 0.6.0 knows. It names a service;
the answer is whether the members after this one must wait before they catch up."""
KNOWS_EXCEPTIONS: Final = Topic("except", str, bool)
"""Members answer True from 0.9.0 on, the first release that can leave members out of a deploy. The
question is the job's name."""


class OldMembers:
    """Finds out which members that are too old for the status poll take part in one deploy.

    Those with serfd 0.3.0 and the job run it without a drain, and only their events tell when they
    have finished.
    """

    def __init__(self, agent: Agent, gate: MessageGate, job: str) -> None:
        self._agent = agent
        self._gate = gate
        self._job = job
        self._with_the_job: set[str] = set()

    async def without_the_job(self, answers: Mapping[str, DeployState]) -> dict[str, DeployState]:
        """Return `ABSENT` for each `OLD` member of a status poll that lacks the job.

        Raises CommandError if they cannot be asked.
        """
        old = {name for name, state in answers.items() if state is DeployState.OLD}
        if unknown := old - self._with_the_job:
            self._with_the_job |= await self._ask(unknown)
        return dict.fromkeys(old - self._with_the_job, DeployState.ABSENT)

    async def _ask(self, members: Collection[str]) -> set[str]:
        """Return those of these members that have the job.

        A runner that is too old for questions answers nothing but requests, and a valid one would
        run the job. So this one has an argument that no job has: it is refused where the job
        exists, and skipped elsewhere.
        """
        payload = self._gate.seal(Start(job=self._job, args={"": ""}))
        found = set()
        timeout = answer_time(self._agent, members, OLD_ANSWER_TIME)
        try:
            answers = self._agent.query(RUN, payload, nodes=list(members), timeout=timeout)
            async for answer in answers:
                if "error" in msgspec.json.decode(answer.payload, type=dict):
                    found.add(answer.sender)
        except (CommandError, msgspec.MsgspecError) as error:
            raise CommandError(f"cannot ask {min(members)} for its jobs: {error}") from None
        return found


async def too_old_for_exceptions(
    agent: Agent, status_poll: StatusPoll, run: str, job: str, members: Collection[str]
) -> list[str]:
    """Return the sorted names of those `members` that would refuse a request with exceptions.

    A member that is silent or lacks the job is not among them: the deploy itself deals with it.
    """
    asked = {name: request(agent, name, KNOWS_EXCEPTIONS, job) for name in members}
    answers = {name: await answer for name, answer in asked.items()}
    # Members that do not know the question are polled, to leave out those without the job.
    unable = [
        name for name, answer in answers.items() if answer in (NoAnswer.ABSENT, NoAnswer.TOO_OLD)
    ]
    states = await status_poll.ask(run, job, unable)
    return sorted(name for name, state in states.items() if state is not DeployState.ABSENT)


def adopt_older_parts(store: DeployStore, service: str, me: str) -> None:
    """Count as installed the deploys that the member `me` finished under a serfd before 0.6.0.

    Those releases store no records, so only the other members' records name these deploys.
    """
    for record in store.of(service)[::-1]:
        entry = record.parts.get(me, EXPECTED)
        if entry.is_older and entry.step is Step.DONE:
            # With a higher `count`, the new entry prevails when members merge their records.
            store.note(record.id, me, replace(entry, count=entry.count + 1, is_older=False))
            # Install it unless this member has that deploy, or a newer one, on record.
            if store.has_missed(record):
                store.install(record.id, is_complete=True)
