"""Tells the receiver the news of a reconciliation: as messages, or as alerts that must be repeated.

Both notifiers have `must_repeat`, which says whether a post is due even without news, and `tell`,
which posts what is new or due again, records it as told, and returns False if the post has failed.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import KW_ONLY, dataclass

from serfd.hooks import Agent, readable

from ..alert import MEMBER, Alert
from ..formats.alertmanager import Alerts
from ..posting import Poster
from ..reports import PROBLEMS, EventReport, new_id
from ..timing import PROBLEM_REPEAT_INTERVAL, RECONCILE_INTERVAL, REPEAT_INTERVAL
from .alert_rules import ProblemSnapshot
from .backlog import Backlog
from .notification_log import NotificationLog


@dataclass(eq=False, repr=False)
class MessageNotifier:
    """Tells a chat or a program once of each beginning and each end.

    There is one exception. A link breaks, and n1 and n3 each post that the other has failed. It
    works for a moment, in which they share what they have told, and breaks again. Now each finds
    that it has not failed itself, and ends what the other has posted. So a reporter that refutes
    its own failure also repeats all that it finds, and the last word is one side's whole view.
    If the other side's end may have come later still, the alert is repeated when the sides meet.
    """

    agent: Agent
    poster: Poster
    told: NotificationLog
    reconcile_again: Callable[[], object]

    def __post_init__(self) -> None:
        self._backlog = Backlog(self.poster.format)
        self._in_doubt: set[str] = set()
        """The keys of the alerts that another side of a partition may have ended."""
        self._posted_first: set[str] = set()
        """The keys that were posted while the end of this node's failure was waiting. If that end
        was refused, repetitions go before it, and are not due again until it has been accepted."""
        self._ran_until = self.told.last_change()
        """A time until which this node has run before its restart, in seconds since 1970."""

    def must_repeat(self, snapshot: ProblemSnapshot) -> bool:
        """Whether an alert that goes on is in doubt."""
        return bool(self._repetitions(snapshot))

    async def tell(self, news: list[Alert], snapshot: ProblemSnapshot) -> bool:
        """Post the news, or as much of it as the backlog allows in one post."""
        # A warning that turns critical gets a new key. A receiver that tracks keys needs the end of
        # the old one; a person would read that as the end of the problem.
        replaced = [] if self.poster.format.has_keys else _replaced(news, self.told.open)
        if replaced:
            self.told.amend(replaced)  # records their ends without a post
            news = [alert for alert in news if alert not in replaced]
        refutation = next(filter(self._refutes_own_failure, news), None)
        if refutation is not None:
            self._in_doubt = self.told.open.keys() - self._posted_first
        self._in_doubt &= snapshot.found.keys()
        news = [*news, *self._repetitions(snapshot)]
        batch = self._backlog.next_post(news)
        if batch and not await self._post(batch):
            return False
        if refutation in batch and self._posted_first:
            # The other side's ends may have come meanwhile, so the repetitions must follow too.
            self._in_doubt |= self._posted_first & snapshot.found.keys()
            self.reconcile_again()
        if refutation is None or refutation in batch:
            self._posted_first = set()
        else:
            self._posted_first |= {alert.key for alert in batch}
        if repeated := [alert for alert in batch if alert.key in self._in_doubt]:
            # Record them as later than any end that the other side may have posted meanwhile.
            self.told.insist(repeated)
            self._in_doubt -= {alert.key for alert in repeated}
        if len(batch) < len(news):
            self.reconcile_again()
        return True

    def _refutes_own_failure(self, alert: Alert) -> bool:
        """Whether an alert ends the failure of this node, which was only out of reach.

        That is so if it was running when the alert began, or at a later time before a restart.
        """
        agent = self.agent
        is_mine = alert.name == MEMBER and alert.members == [readable(agent.name)]
        if not is_mine or alert.ended is None:
            return False
        return self._ran_until >= alert.began or agent.uptime > alert.ended - alert.began

    def _repetitions(self, snapshot: ProblemSnapshot) -> list[Alert]:
        """Return the open alerts to post again, because another side may have ended them."""
        return [
            alert
            for key, alert in self.told.open.items()
            if key in snapshot.found and not alert.is_muted
            if key in self._in_doubt or self.told.is_contested(key)
        ]

    async def _post(self, news: list[Alert]) -> bool:
        agent = self.agent
        backlog = self._backlog
        report = EventReport(new_id(agent), agent.wall_clock(), PROBLEMS, (), alerts=news)
        # A retry of the same alerts keeps the id and the time of the first attempt.
        report = backlog.as_first_attempted(report)
        reply = await self.poster.post_once(report, backlog.refusals(news[0]))
        if reply is None or reply.status == 0:
            # Nothing was sent (None), or nothing came back (0). Neither is a refusal of this text.
            return False
        if reply.is_accepted:
            backlog.accepted(news)
            self.told.record(news)
        else:
            backlog.refused(news, agent.reactor.seconds())
        return reply.is_accepted


@dataclass(eq=False, repr=False)
class AlertmanagerNotifier:
    """Tells Alertmanager of all that goes on, again and again, and once of each end."""

    agent: Agent
    poster: Poster
    told: NotificationLog
    format: Alerts
    _: KW_ONLY
    with_remedies: bool

    def __post_init__(self) -> None:
        self._repeat_at: dict[str, float] = {}
        """By key, when each alert that this node has posted is due again."""

    def must_repeat(self, snapshot: ProblemSnapshot) -> bool:
        """Whether an alert that goes on is due again."""
        now = self.agent.reactor.seconds()
        return any(self._repeat_at.get(alert.key, now) <= now for alert in self._going_on(snapshot))

    async def tell(self, news: list[Alert], snapshot: ProblemSnapshot) -> bool:
        """Post the news together with all alerts that go on."""
        if not (news or self.must_repeat(snapshot)):
            return True
        alerts = [*news, *self._going_on(snapshot)]
        body = self.format.of_problems(alerts, with_remedies=self.with_remedies)
        if not await self.poster.post_alerts(body, has_news=bool(news)):
            return False
        now = self.agent.reactor.seconds()
        self._repeat_at = {alert.key: now + _repeat_after(alert) for alert in alerts}
        # If this node's member list is not trusted, it may be cut off, and the others may have
        # ended what it has just repeated. So it records those too, and they are ended once more.
        if changed := (news if self.agent.trust else alerts):
            self.told.record(changed)
        return True

    def _going_on(self, snapshot: ProblemSnapshot) -> list[Alert]:
        return [
            alert
            for key, alert in self.told.open.items()
            if not alert.is_muted and (key in snapshot.found or snapshot.is_unknown(alert))
        ]


def _repeat_after(alert: Alert) -> float:
    """Return the seconds after which an alert is repeated, one reconciliation before it is due."""
    return (REPEAT_INTERVAL if alert.is_direct else PROBLEM_REPEAT_INTERVAL) - RECONCILE_INTERVAL


def _replaced(news: Collection[Alert], told: Mapping[str, Alert]) -> list[Alert]:
    """Return the ends of those problems that go on with another severity: no news for a person."""
    ended = {alert.key: alert for alert in news if alert.ended is not None}
    going_on = {
        (alert.kind, alert.subject, member)
        for key, alert in told.items()
        if key not in ended and not alert.is_muted
        for member in alert.members
    }
    return [
        alert
        for alert in ended.values()
        if alert.members
        and all((alert.kind, alert.subject, member) in going_on for member in alert.members)
    ]
