"""`RollCall`: asks other members directly where they stand in a rolling deploy.

Reports are enough while all goes well. A member that lacks the job, has missed the request or has
restarted sends none, and only a question tells these apart.
"""

from collections.abc import Callable, Collection
from enum import Enum
from functools import partial
from typing import Final, Literal

from serfd.hooks import Agent, Encoding, NoAnswer, Topic

ASK_INTERVAL: Final = 0.25
"""Seconds until a question is repeated, and between two rounds of questions."""
ANSWER_TIME: Final = 2 * ASK_INTERVAL
"""Seconds that one round waits for answers, so that it can send each question twice."""


class DeployState(Enum):
    """How far a member has come in one deploy. Members send these values to each other."""

    WAITING = "waiting"
    WORKING = "working"
    REPAIRING = "repairing"
    """The member goes before the others, because it has no healthy instance and needs the job."""
    DONE = "done"
    FAILED = "failed"
    ABSENT = "absent"
    """The member takes no part, because it lacks the plugin, the job or an instance."""
    UNAWARE = "unaware"
    """The member has the job, but has not heard of this run."""
    OLD = "old"
    """The member cannot answer questions: it runs Serf, or serfd up to 0.3.0."""


_TOPIC: Final = Topic(
    "",
    tuple[Literal[1], str, str],  # the format's version, the run, the job
    Encoding[DeployState](lambda it: it.value.encode(), lambda text: DeployState(text.decode())),
)
_UNANSWERED: Final = {NoAnswer.ABSENT: DeployState.ABSENT, NoAnswer.TOO_OLD: DeployState.OLD}


class RollCall:
    """Asks other members for their state in a deploy, and tells them this member's state."""

    def __init__(self, agent: Agent, own_state: Callable[[str, str], DeployState]) -> None:
        """`own_state(run, job)` returns this member's state, given a run's id and a job's name."""
        self._agent = agent
        self.close = agent.answer(_TOPIC, lambda _, question: own_state(*question[1:]))

    async def ask(self, run: str, job: str, members: Collection[str]) -> dict[str, DeployState]:
        """Return the state of each member that answers in time."""
        ask = partial(
            self._agent.ask, topic=_TOPIC, question=(1, run, job),
            timeout=ANSWER_TIME, interval=ASK_INTERVAL,
        )  # fmt: skip
        asked = {member: ask(member) for member in members}
        answers = {member: await answer for member, answer in asked.items()}
        return {
            member: _UNANSWERED[answer] if isinstance(answer, NoAnswer) else answer
            for member, answer in answers.items()
            if answer is not NoAnswer.SILENT
        }
