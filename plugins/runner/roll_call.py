"""`RollCall`: asks other members directly where they stand in a rolling deploy.

Reports are enough while all goes well. A member that lacks the job, has missed the request or has
restarted sends none, and only a question tells these apart.
"""

from collections.abc import Callable, Collection
from enum import Enum
from functools import partial
from typing import Final, Literal

from serfd.hooks import Agent, Encoding, NoAnswer, Topic

ANSWER_TIME: Final = 0.5
"""Seconds that one round of questions waits for answers."""


class DeployState(Enum):
    """A member's part in one run; the values are on the wire."""

    WAITING = "waiting"
    WORKING = "working"
    REPAIRING = "repairing"
    """It goes before the others, because it serves nothing and needs the job."""
    DONE = "done"
    FAILED = "failed"
    ABSENT = "absent"
    """It has no part: it lacks the plugin, the job or an instance."""
    UNAWARE = "unaware"
    """It has the job, but does not know the run."""
    OLD = "old"
    """It knows no questions: Serf, or serfd up to 0.3.0."""


_TOPIC: Final = Topic(
    "",
    tuple[Literal[1], str, str],  # the format's version, the run, the job
    Encoding[DeployState](lambda it: it.value.encode(), lambda text: DeployState(text.decode())),
)
_UNANSWERED: Final = {NoAnswer.ABSENT: DeployState.ABSENT, NoAnswer.TOO_OLD: DeployState.OLD}


class RollCall:
    """Asks, and answers the questions of others."""

    def __init__(self, agent: Agent, own_state: Callable[[str, str], DeployState]) -> None:
        """`own_state` gets the id of a run and the name of its job."""
        self._agent = agent
        self.close = agent.answer(_TOPIC, lambda _, question: own_state(*question[1:]))

    async def ask(self, run: str, job: str, members: Collection[str]) -> dict[str, DeployState]:
        """Return the state of each member that answers in time."""
        ask = partial(self._agent.ask, topic=_TOPIC, question=(1, run, job), timeout=ANSWER_TIME)
        asked = {member: ask(member) for member in members}
        answers = {member: await answer for member, answer in asked.items()}
        return {
            member: _UNANSWERED[answer] if isinstance(answer, NoAnswer) else answer
            for member, answer in answers.items()
            if answer is not NoAnswer.SILENT
        }
