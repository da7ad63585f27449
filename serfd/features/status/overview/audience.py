"""`Audience`: the members whose outcomes count for an event that is sent to chosen members."""

from collections.abc import Collection

from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer
from serfd.agent.event_outcomes import OutcomeState, PluginOutcome
from serfd.base.errors import CommandError
from serfd.events import UserEvent
from serfd.features.status.overview.event_search import KnownEvent
from serfd.features.status.overview.event_survey import Attendance, ChosenOutcomes, EventSurvey
from serfd.features.status.overview.outcome_tally import RUN_STATES
from serfd.protocol.serf.choices import choice_in, why_invalid

_TOO_OLD = PluginOutcome("", OutcomeState.OLDER, "runs Serf, so it cannot be chosen")


class Audience:
    """Stands in for the `EventSurvey`, and hides the members that do not count.

    A member counts if this node's list chooses it at the beginning, or if its own answer does. The
    list alone would miss a member whose tags have just changed, or whose handler has changed them.
    The answers alone would miss the dead.
    """

    def __init__(self, agent: Agent, survey: EventSurvey, envelope: str) -> None:
        """Raises CommandError if the envelope or one of its patterns is invalid."""
        if error := why_invalid(envelope):
            raise CommandError(error)
        self._agent = agent
        self._survey = survey
        self._choice = choice_in(envelope)
        members = (*agent.outages.missing_members(), *agent.members())
        tags = {member.name: member.tags for member in members}
        self._chosen = {name for name in tags if self._choice.has(name, tags[name])}
        self._chosen |= set(self._choice.nodes) - tags.keys()
        living, down, left, _ = survey.attendance()
        self._owing = self._chosen & {*living, *down, *self._choice.nodes}
        """The chosen members that count even if they leave."""
        self._undecided = living.intersection(self._choice.nodes or living) - self._chosen
        """These may have other tags than the list says. A choice by name takes no other member."""
        self._untagged = set() if self._choice.nodes else left.keys() - tags.keys()
        """This node knows only that these have left. One that is restarting may be chosen."""

    def attendance(self) -> Attendance:
        """Return the members that count."""
        for member in filter(None, map(self._agent.member, sorted(self._untagged))):
            self._untagged.remove(member.name)
            if self._choice.has(member.name, member.tags):
                self._chosen.add(member.name)
        living, down, left, _ = self._survey.attendance()
        return Attendance(
            living & self._chosen,
            down & self._chosen,
            {name: left[name] for name in left.keys() & (self._chosen | self._untagged)},
            frozenset(self._owing - living - down),
        )

    async def outcomes(
        self, members: Collection[str], event: UserEvent | KnownEvent
    ) -> dict[str, list[PluginOutcome] | NoAnswer]:
        """Return what these members say, and what the others say that count from now on."""
        answers = await self._survey.chosen_outcomes({*members, *self._undecided}, event)
        for name in self._undecided & answers.keys():
            self._decide(name, answers[name])
        return {name: _outcomes_in(answers[name]) for name in self._chosen & answers.keys()}

    def _decide(self, name: str, answer: ChosenOutcomes | NoAnswer) -> None:
        if isinstance(answer, NoAnswer) or answer.is_chosen is False:
            self._undecided.remove(name)
        elif answer.is_chosen or _has_run(answer) or self._choice.has(name, answer.tags):
            self._undecided.remove(name)
            self._chosen.add(name)
            self._owing.add(name)


def _has_run(answer: ChosenOutcomes) -> bool:
    """Whether a member has a run of the event, which a restart does not make it forget."""
    return any(outcome.state in RUN_STATES for outcome in answer.outcomes)


def _outcomes_in(answer: ChosenOutcomes | NoAnswer) -> list[PluginOutcome] | NoAnswer:
    if isinstance(answer, ChosenOutcomes):
        return answer.outcomes
    return answer if answer is NoAnswer.SILENT else [_TOO_OLD]
