"""`Rounds`: tells the receiver of the changes in the list of what is wrong.

Each round compares what is wrong now with what the receiver has been told, and posts the
difference. So a lost post, a restart or another reporter needs no rule of its own: the next round
makes up for it. Alertmanager keeps alerts only in memory, so they are also repeated, each with a
short life. While nothing is wrong and nothing is left to end, there are no rounds.
"""

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from serfd.hooks import Agent, Timer
from serfd.hooks._bundled import may_act, situation_of

from ..formats.alertmanager import Alerts
from ..notices import Notice
from ..posting import Poster
from ..reports import PROBLEMS, Report, new_id
from ..timing import (
    GATHER_TIME,
    INTERVAL,
    PROBLEM_REPEAT_INTERVAL,
    REACTION_TIME,
    REPEAT_INTERVAL,
    RETRY_INTERVAL,
    RETURN_TIME,
    ROUND_INTERVAL,
)
from .changes import Changes, changes_of
from .duty import Duty
from .findings import Finding, Findings
from .told import Told
from .unheld import UnheldResources


class _Look(NamedTuple):
    """What is wrong now."""

    found: dict[str, Finding]
    is_unknown: Callable[[Notice], bool]
    """Says whether this node cannot tell if a notice has ended."""
    next_due: float
    """Seconds until a lesser problem has lasted long enough; infinite if none waits."""


class Rounds:
    """Create it in the plugin's `start`."""

    def __init__(
        self, agent: Agent, poster: Poster, findings: Findings, duty: Duty,
        *, surveys_resources: bool, kept: object,
    ) -> None:  # fmt: skip
        """`kept` is what `told.kept` has returned before a reload, or None."""
        self._agent = agent
        self._poster = poster
        self._findings = findings
        self._duty = duty
        self._alerts = poster.format if isinstance(poster.format, Alerts) else None
        self._resources = UnheldResources(agent, findings) if surveys_resources else None
        self._unheld: list[Finding] = []
        self._survey_at = agent.reactor.seconds() + ROUND_INTERVAL
        self._has_surveyed = False
        self.told = Told(agent, self.changed, kept)
        self._timer = Timer.in_plugin(agent, self._round)
        self._is_in_round = False
        self._is_overtaken = False
        """Whether the next round has become due during the one that is under way."""
        self._is_in_step = False
        """Whether this node was the reporter in its last round, and so knows all that was told."""
        self._may_be_cut_off = False
        """Whether the receiver has not answered, so that the members which this node misses may be
        well. That holds even if the members near this node give it trust in its view."""
        self._gathered: dict[str, float] = {}
        """By key, when each notice that waits to be posted was first found."""
        self._repeat_at: dict[str, float] = {}
        """By key, when each alert that this node has posted is due again."""
        self._failed: Report | None = None
        """The last report if it was not accepted, so that the next attempt has the same id."""
        duty.on_offer(partial(self._timer.set_within, GATHER_TIME))
        agent.follow_outages(self.changed)
        agent.on_trust_change(lambda _: self.changed())
        if findings.wants_problems:
            agent.follow_problems(self.changed)
            agent.follow(lambda _: None if agent.trust else self.changed())  # it has no outages

    def changed(self) -> None:
        """Something may have changed. Members further back in the order look, and so ask, later."""
        self._timer.set_within(REACTION_TIME + self._duty.delay)

    async def _round(self) -> None:
        if self._is_in_round:
            self._is_overtaken = True
            return
        self._is_in_round, self._is_overtaken, delay = True, False, RETRY_INTERVAL
        try:
            delay = await self._take_turn()
        finally:
            self._is_in_round = False
            self._timer.set_within(0 if self._is_overtaken else delay)

    async def _take_turn(self) -> float:
        """Do this node's part, as reporter or not; return the seconds until the next round."""
        agent, duty, now = self._agent, self._duty, self._agent.reactor.seconds()
        was_in_step, self._is_in_step = self._is_in_step, False
        if not self._may_look():
            return RETRY_INTERVAL
        if (outages := agent.outages()) is not None:
            self._findings.note(outages)
        wants_problems = self._findings.wants_problems
        is_troubled = bool(outages or self.told.open or self._unheld) or (
            wants_problems and (outages is None or agent.has_member_problems())
        )
        is_survey_due = self._resources is not None and now >= self._survey_at
        if is_survey_due:
            self._survey_at = now + ROUND_INTERVAL + duty.spacing
        to_survey = math.inf if self._resources is None else self._survey_at - now
        if not (is_troubled or is_survey_due):
            self._gathered = {}
            return to_survey
        reporter = await duty.reporter()
        if reporter != agent.name:
            self._unheld, self._has_surveyed, self._gathered = [], False, {}
            if reporter and (self.told.open or (is_troubled and duty.is_standby)):
                await self.told.exchange([reporter])
            return min(to_survey, ROUND_INTERVAL + duty.spacing)
        if is_troubled and not was_in_step:
            await self.told.exchange(duty.standbys())
        if self._resources is not None and is_survey_due and agent.outages() is not None:
            self._unheld, self._has_surveyed = await self._resources.survey(self.told.open), True
        self._is_in_step = is_troubled
        return min(to_survey, await self._report())

    def _may_look(self) -> bool:
        return may_act.may_report(situation_of(self._agent), uptime=self._agent.uptime)

    # As the reporter.

    async def _report(self) -> float:
        """Post what is new or due again; return the seconds until the next round."""
        agent, told = self._agent, self.told
        look, changes = await self._compare()
        if wait := self._time_to_gather(changes.news):
            return wait
        if (changes.news or self._due_again(look)) and (self._may_be_cut_off or not agent.trust):
            # n5 loses its network, alone or with its rack, and sees the others fail. When the
            # network returns, n5 can reach the receiver a moment before it has met them again.
            if not await self._poster.can_connect():
                if agent.trust:
                    self._poster.report_unreachable()
                    await self._duty.yield_if_cut_off()
                return RETRY_INTERVAL
            await agent.sleep(min(RETURN_TIME, agent.hook_timeout / 4))
            self._may_be_cut_off = False
            if agent.trust or not self._may_look():
                self._is_in_step = False
                return REACTION_TIME
        if changes.news or changes.quiet:
            async with self._duty.claim() as is_claimed:
                if not is_claimed:
                    self._is_in_step = False
                    return INTERVAL
                await told.exchange(self._duty.standbys())
                look, changes = await self._compare()
                is_accepted = await self._tell(look, changes)
                await told.exchange(self._duty.standbys())
        else:
            is_accepted = await self._tell(look, changes)
        if not is_accepted:
            self._may_be_cut_off = self._findings.wants_problems and self._poster.is_unanswered
            await self._duty.yield_if_cut_off()
            return RETRY_INTERVAL
        return max(REACTION_TIME, min(ROUND_INTERVAL, look.next_due, changes.next_end))

    async def _compare(self) -> tuple[_Look, Changes]:
        look = await self._look()
        now = self._agent.wall_clock()
        return look, changes_of(self.told.open, look.found, look.is_unknown, now)

    async def _look(self) -> _Look:
        agent, findings = self._agent, self._findings
        answers = await agent.member_problems() if findings.wants_problems else None
        problems, silent = (answers.problems, set(answers.silent)) if answers else ([], set())
        outages, told = agent.outages(), self.told.open
        if outages is None:
            listed = findings.of_missing_members() if self._may_look() else []
            problems = [each for each in problems if each.member == agent.name]
        else:
            listed = [*self._unheld, *findings.of_outages(outages, told)]
        found: dict[str, Finding] = {}
        for each in (*listed, *findings.of_problems(problems, told)):
            if (key := each.notice.key) not in found or not found[key].is_due:
                found[key] = each
        findings.mute_flapping(found, told)

        def is_unknown(notice: Notice) -> bool:
            if notice.is_direct and "resource" in notice.labels and not self._has_surveyed:
                return self._resources is not None
            if "kind" in notice.labels and notice.members == [agent.name]:
                return False
            return outages is None or not silent.isdisjoint(notice.members)

        waiting = (each.due_in for each in problems if each.due_in)
        return _Look(found, is_unknown, min(waiting, default=math.inf))

    def _time_to_gather(self, news: Sequence[Notice]) -> float:
        """Return for how many seconds new problems wait for more, so that they are one post."""
        now = self._agent.reactor.seconds()
        begun = [each.key for each in news if each.ended is None]
        self._gathered = {key: self._gathered.get(key, now) for key in begun}
        if not begun or any(each.is_direct for each in news):
            return 0.0
        times = self._gathered.values()
        wait = min(max(times) + GATHER_TIME, min(times) + ROUND_INTERVAL) - now
        return wait if wait > REACTION_TIME else 0.0

    def _going_on(self, look: _Look) -> list[Notice]:
        """Return the alerts that Alertmanager must be reminded of."""
        notices = self.told.open.items() if self._alerts is not None else ()
        return [
            notice
            for key, notice in notices
            if not notice.is_muted and (key in look.found or look.is_unknown(notice))
        ]

    def _due_again(self, look: _Look) -> bool:
        now = self._agent.reactor.seconds()
        return any(self._repeat_at.get(each.key, now) <= now for each in self._going_on(look))

    async def _tell(self, look: _Look, changes: Changes) -> bool:
        """Post the news, and record what has changed; return False if a post has failed."""
        if changes.quiet:
            self.told.record(changes.quiet)
        news = self._without_own_failure(changes.news)
        await self._findings.explain([each for each in news if each.ended is None])
        if may_act.is_stale(situation_of(self._agent)):
            return True
        if self._alerts is not None:
            return await self._post_alerts(self._alerts, look, news)
        if replaced := _replaced(news, self.told.open):
            self.told.record(replaced)
            news = [each for each in news if each not in replaced]
        if self._poster.format.is_per_problem and len(news) > 1:
            news = news[:1]
            self._timer.set_within(0)
        return not news or await self._post_message(news)

    def _without_own_failure(self, news: list[Notice]) -> list[Notice]:
        """Leave out that the receiver accepts no posts, if other news would refute that."""
        own = "webhook", self._agent.plugin, [self._agent.name], None
        others = [it for it in news if (it.kind, it.subject, it.members, it.ended) != own]
        return others or news

    async def _post_alerts(self, alerts: Alerts, look: _Look, news: list[Notice]) -> bool:
        if not (news or self._due_again(look)):
            return True
        going_on = self._going_on(look)
        body = alerts.of_notices([*news, *going_on], with_remedies=self._findings.wants_problems)
        if not await self._poster.repeat(body):
            return False
        now = self._agent.reactor.seconds()
        self._repeat_at = {each.key: now + _repeat_after(each) for each in (*news, *going_on)}
        # What an isolated node repeats may have ended, and must then be ended once more.
        if changed := (news if self._agent.trust else [*news, *going_on]):
            self.told.record(changed)
        return True

    async def _post_message(self, news: list[Notice]) -> bool:
        agent, failed = self._agent, self._failed
        report = Report(new_id(agent), agent.wall_clock(), PROBLEMS, (), notices=news)
        if failed is not None and _states(failed.notices) == _states(news):
            report = report._replace(id=failed.id, time=failed.time)
        self._failed = report
        if is_accepted := await self._poster.post_once(report):
            self._failed = None
            self.told.record(news)
        return is_accepted


def _repeat_after(notice: Notice) -> float:
    """Return the seconds after which a round repeats an alert, since the next might be too late."""
    return (REPEAT_INTERVAL if notice.is_direct else PROBLEM_REPEAT_INTERVAL) - ROUND_INTERVAL


def _states(notices: Sequence[Notice]) -> list[tuple[str, bool]]:
    return [(each.key, each.ended is None) for each in notices]


def _replaced(news: Collection[Notice], told: Mapping[str, Notice]) -> list[Notice]:
    """Return the ends of those problems that go on with another severity, and so are no news."""
    ended = {each.key: each for each in news if each.ended is not None}
    going_on = {
        (each.kind, each.subject, member)
        for key, each in told.items()
        if key not in ended and not each.is_muted
        for member in each.members
    }
    return [
        each
        for each in ended.values()
        if each.members and all((each.kind, each.subject, it) in going_on for it in each.members)
    ]
