"""`ReminderSurvey`: asks all members which of their events wait for a person, and answers."""

from typing import Annotated

from msgspec import Meta, Struct

from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer
from serfd.agent.surveys import LongTopic
from serfd.base.text import cut
from serfd.features.status.overview.cluster_status import ClusterNote

REMINDERS_MAX = 64
"""The most notes of one member in `serfctl status -all`."""
TEXT_MAX = 500
"""The most characters of another member's note."""


class _ReminderQuestion(Struct, frozen=True, array_like=True):
    serial: int = 0
    offset: Annotated[int, Meta(ge=0)] = 0


class ReminderSurvey:
    """Collects the notes that end `serfctl status -all`."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._topic = LongTopic(agent, "/reminders", _ReminderQuestion, list[str], self._reply)

    def _reply(self, member: str, question: _ReminderQuestion) -> list[str]:
        return [reminder.text for reminder in self._agent.plugin_host.reminders()[:REMINDERS_MAX]]

    async def survey(self, asked: list[str]) -> list[ClusterNote]:
        """Return the notes of those members that answer. Equal notes are listed once."""
        answers = await self._topic.survey(asked, _ReminderQuestion())
        members_by_text: dict[str, list[str]] = {}
        for name in sorted(answers):
            answer = answers[name]
            if not isinstance(answer, NoAnswer):
                for text in answer[:REMINDERS_MAX]:
                    members_by_text.setdefault(cut(text, TEXT_MAX), []).append(name)
        return [ClusterNote(text, members) for text, members in members_by_text.items()]
