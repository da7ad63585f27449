"""Tells the receiver the news of a round: as messages, or as alerts that must be repeated."""

from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from serfd.hooks import Agent, readable

from ..alert import MEMBER, Alert
from ..formats.alertmanager import Alerts
from ..posting import Poster
from ..reports import PROBLEMS, Report, new_id
from ..timing import PROBLEM_REPEAT_INTERVAL, REPEAT_INTERVAL, ROUND_INTERVAL
from .alert_rules import ProblemSnapshot
from .backlog import Backlog
from .notification_log import NotificationLog


class Notifier(Protocol):
    """Posts notices in the way that one kind of receiver needs, and records them as told."""

    def must_repeat(self, snapshot: ProblemSnapshot) -> bool:
        """Whether a post is due even if there is no news."""

    async def tell(self, news: list[Alert], snapshot: ProblemSnapshot) -> bool:
        """Post what is new or due again, if anything; return False if the post has failed."""


class MessageNotifier:
    """Tells a chat or a program once of each beginning and each end.

    There is one exception. A link breaks, and n1 and n3 each post that the other has failed. It
    works for a moment, in which they share what they have told, and breaks again. Now each finds
    that it has not failed itself, and ends what the other has posted. So a reporter that refutes
    its own failure also repeats all that it finds, and the last word is one side's whole view.
    """

    def __init__(
        self,
        agent: Agent,
        poster: Poster,
        told: NotificationLog,
        plan_another_round: Callable[[], object],
    ) -> None:
        self._agent = agent
        self._poster = poster
        self._told = told
        self._plan_another_round = plan_another_round
        self._backlog = Backlog(poster.format)
        self._in_doubt: set[str] = set()
        """The keys of the notices that another side of a partition may have ended."""
        self._posted_first: set[str] = set()
        """The keys that were posted while the end of this node's failure was waiting. If that end
        was refused, repetitions go before it, and are not due again until it has been accepted."""
        self._ran_until = told.last_change()
        """A time until which this node has run before its restart, in seconds since 1970."""

    def must_repeat(self, snapshot: ProblemSnapshot) -> bool:
        """Whether a notice that goes on is in doubt."""
        return bool(self._repetitions(snapshot))

    async def tell(self, news: list[Alert], snapshot: ProblemSnapshot) -> bool:
        """Post the news, or as much of it as the backlog allows in one post."""
        # A warning that turns critical gets a new key. A receiver that tracks keys needs the end of
        # the old one; a person would read that as the end of the problem.
        replaced = [] if self._poster.format.has_keys else _replaced(news, self._told.open)
        if replaced:
            self._told.amend(replaced)  # records their ends without a post
            news = [notice for notice in news if notice not in replaced]
        refutation = next(filter(self._refutes_own_failure, news), None)
        if refutation is not None:
            self._in_doubt = self._told.open.keys() - self._posted_first
        self._in_doubt &= snapshot.found.keys()
        news = [*news, *self._repetitions(snapshot)]
        batch = self._backlog.next_post(news)
        if batch and not await self._post(batch):
            return False
        if refutation in batch and self._posted_first:
            # The other side's ends may have come meanwhile, so the repetitions must follow too.
            self._in_doubt |= self._posted_first & snapshot.found.keys()
            self._plan_another_round()
        if refutation is None or refutation in batch:
            self._posted_first = set()
        else:
            self._posted_first |= {notice.key for notice in batch}
        if repeated := [notice for notice in batch if notice.key in self._in_doubt]:
            # Record them as later than any end that the other side may have posted meanwhile.
            self._told.insist(repeated)
            self._in_doubt -= {notice.key for notice in repeated}
        if len(batch) < len(news):
            self._plan_another_round()
        return True

    def _refutes_own_failure(self, notice: Alert) -> bool:
        """Whether a notice ends the failure of this node, which was only out of reach.

        That is so if it was running when the notice began, or at a later time before a restart.
        """
        agent = self._agent
        is_mine = notice.name == MEMBER and notice.members == [readable(agent.name)]
        if not is_mine or notice.ended is None:
            return False
        return self._ran_until >= notice.began or agent.uptime > notice.ended - notice.began

    def _repetitions(self, snapshot: ProblemSnapshot) -> list[Alert]:
        """Return the open notices to post again, because another side may have ended them."""
        going_on = (notice for key, notice in self._told.open.items() if key in snapshot.found)
        return [
            notice for notice in going_on if notice.key in self._in_doubt and not notice.is_muted
        ]

    async def _post(self, news: list[Alert]) -> bool:
        agent = self._agent
        backlog = self._backlog
        report = Report(new_id(agent), agent.wall_clock(), PROBLEMS, (), notices=news)
        # A retry of the same notices keeps the id and the time of the first attempt.
        report = backlog.as_first_attempted(report)
        reply = await self._poster.post_once(report, backlog.refusals(news[0]))
        if reply is None or reply.status == 0:
            # Nothing was sent (None), or nothing came back (0). Neither is a refusal of this text.
            return False
        if reply.is_accepted:
            backlog.accepted(news)
            self._told.record(news)
        else:
            backlog.refused(news, agent.reactor.seconds())
        return reply.is_accepted


class AlertmanagerNotifier:
    """Tells Alertmanager of all that goes on, again and again, and once of each end."""

    def __init__(
        self,
        agent: Agent,
        poster: Poster,
        told: NotificationLog,
        alerts: Alerts,
        *,
        with_remedies: bool,
    ) -> None:
        self._agent = agent
        self._poster = poster
        self._told = told
        self._alerts = alerts
        self._with_remedies = with_remedies
        self._repeat_at: dict[str, float] = {}
        """By key, when each alert that this node has posted is due again."""

    def must_repeat(self, snapshot: ProblemSnapshot) -> bool:
        """Whether an alert that goes on is due again."""
        now = self._agent.reactor.seconds()
        return any(
            self._repeat_at.get(notice.key, now) <= now for notice in self._going_on(snapshot)
        )

    async def tell(self, news: list[Alert], snapshot: ProblemSnapshot) -> bool:
        """Post the news together with all alerts that go on."""
        if not (news or self.must_repeat(snapshot)):
            return True
        notices = [*news, *self._going_on(snapshot)]
        body = self._alerts.of_notices(notices, with_remedies=self._with_remedies)
        if not await self._poster.post_alerts(body, has_news=bool(news)):
            return False
        now = self._agent.reactor.seconds()
        self._repeat_at = {notice.key: now + _repeat_after(notice) for notice in notices}
        # If this node's member list is not trusted, it may be cut off, and the others may have
        # ended what it has just repeated. So it records those too, and they are ended once more.
        if changed := (news if self._agent.trust else notices):
            self._told.record(changed)
        return True

    def _going_on(self, snapshot: ProblemSnapshot) -> list[Alert]:
        return [
            notice
            for key, notice in self._told.open.items()
            if not notice.is_muted and (key in snapshot.found or snapshot.is_unknown(notice))
        ]


def _repeat_after(notice: Alert) -> float:
    """Return the seconds after which a round repeats an alert, since the next might be too late."""
    return (REPEAT_INTERVAL if notice.is_direct else PROBLEM_REPEAT_INTERVAL) - ROUND_INTERVAL


def _replaced(news: Collection[Alert], told: Mapping[str, Alert]) -> list[Alert]:
    """Return the ends of those problems that go on with another severity: no news for a person."""
    ended = {notice.key: notice for notice in news if notice.ended is not None}
    going_on = {
        (notice.kind, notice.subject, member)
        for key, notice in told.items()
        if key not in ended and not notice.is_muted
        for member in notice.members
    }
    return [
        notice
        for notice in ended.values()
        if notice.members
        and all((notice.kind, notice.subject, member) in going_on for member in notice.members)
    ]
