"""`Reconciler`: tells the receiver of the changes in the list of what is wrong.

Each reconciliation compares what is wrong now with what the receiver has been told, and posts the
difference. So a lost post, a restart or another reporter needs no rule of its own: the next
reconciliation makes up for it. Alertmanager keeps alerts only in memory, so they are also repeated,
each with a short life. While nothing is wrong and nothing is left to end, there are no
reconciliations.

A reconciliation takes these steps:

1. `SenderChoice` finds the reporter, and `role_in` says what that means for this node.
2. `AlertRules` turns what is wrong into alerts.
3. `changes_of` compares those with the `NotificationLog`.
4. One of `notifiers.py` gives the news to the `Poster`, which has a format build the body.
"""

import math
from functools import partial

from serfd.hooks import Agent, MemberEvent, Timer
from serfd.hooks._bundled import may_act, situation_of

from ..alert import INSTANCE, Alert
from ..formats.alertmanager import Alerts
from ..posting import Poster
from ..reports import EventReport
from ..timing import (
    GATHER_TIME,
    INTERVAL,
    REACTION_TIME,
    RECONCILE_INTERVAL,
    RETRY_INTERVAL,
    RETURN_TIME,
)
from .alert_rules import AlertRules, PendingAlert, ProblemSnapshot, without_consequences
from .announcements import Announcements
from .changes import Changes, changes_of
from .notification_log import NotificationLog
from .notifiers import AlertmanagerNotifier, MessageNotifier
from .reconnection import Reconnection
from .roles import ReporterRole, role_in
from .sender_choice import SenderChoice
from .unheld import UnheldResources
from .unwatched import is_unwatched


class Reconciler:
    """Reconciles whenever something may have changed. Create it in the plugin's `start`."""

    def __init__(
        self,
        agent: Agent,
        poster: Poster,
        rules: AlertRules,
        sender_choice: SenderChoice,
        *,
        surveys_resources: bool,
        kept: object,
    ) -> None:
        """`kept` is what `told.kept` has returned before a reload, or None."""
        self._agent = agent
        self._poster = poster
        self._rules = rules
        self._sender_choice = sender_choice
        self._resources = UnheldResources(agent, rules) if surveys_resources else None
        self._unheld: list[PendingAlert] | None = None
        """The result of the last survey of resources; None if this reporter has made none."""
        self._survey_at = (
            agent.reactor.seconds() + RECONCILE_INTERVAL if surveys_resources else math.inf
        )
        self.told = NotificationLog(agent, self.changed, kept)
        self._timer = Timer.in_plugin(agent, self._reconcile)
        self._announcements = Announcements(agent, rules, self.told, sender_choice)
        poster.on_accepted = self._event_accepted
        self._notifier: AlertmanagerNotifier | MessageNotifier
        if isinstance(poster.format, Alerts):
            self._notifier = AlertmanagerNotifier(
                agent, poster, self.told, poster.format, with_remedies=rules.wants_problems
            )
        else:
            self._notifier = MessageNotifier(
                agent, poster, self.told, partial(self._timer.set_within, 0)
            )
        self._is_reconciling = False
        self._is_overtaken = False
        """Whether the next reconciliation has become due during the one that is under way."""
        self._role = ReporterRole.BYSTANDER
        """This node's role in its last reconciliation, if it has completed that role's first
        steps."""
        self._reconnection = Reconnection(agent, poster)
        self._settled_at = -math.inf
        """After a pause of this process, when its own problems have had the time to end."""
        self._first_found_at: dict[str, float] = {}
        """By key, when each alert that waits to be posted was first found."""
        agent.follow_outages(self.changed)
        agent.on_trust_change(lambda _: self.changed())
        if rules.wants_problems:
            agent.follow_problems(self.changed)
            # A node that distrusts its view may have no outage list, so any event starts a
            # reconciliation.
            agent.follow(lambda _: None if agent.trust else self.changed())
        if rules.wants_drained_members:  # their failures do not change the list of outages
            agent.follow(lambda event: self.changed() if isinstance(event, MemberEvent) else None)

    def changed(self) -> None:
        """Something may have changed: plan to reconcile, later on members that rank lower."""
        self._timer.set_within(REACTION_TIME + self._sender_choice.reaction_delay)

    async def stop(self) -> None:
        """End what runs in the background, and finish writing the log."""
        self._reconnection.stop()
        await self.told.stop()

    def prepare_takeover(self, was_unanswered: bool) -> None:  # noqa: FBT001 - a callback
        """This node has told a reporter that it reaches the receiver, so that one may yield."""
        # Both may have been cut off, and this node is only the first to notice the return.
        if was_unanswered and self._rules.wants_problems:
            self._reconnection.standby_connected()
        self._timer.set_within(GATHER_TIME)

    def _event_accepted(self, report: EventReport) -> None:
        if self._announcements.accepted(report):
            self._timer.set_within(0)

    async def _reconcile(self) -> None:
        self._is_overtaken = self._is_reconciling
        if self._is_reconciling:
            return
        self._is_reconciling = True
        delay = RETRY_INTERVAL
        try:
            await self._announcements.record()
            delay = await self._take_turn()
        finally:
            self._timer.set_within(0 if self._is_overtaken else delay)
            self._is_reconciling = False

    async def _take_turn(self) -> float:
        """Do this node's part, as reporter or not; return the seconds until the next turn."""
        agent = self._agent
        sender_choice = self._sender_choice
        now = agent.reactor.seconds()
        # Any early return leaves this node a BYSTANDER. If it reports again later, it is then a
        # SUCCESSOR, which first fetches what others have posted meanwhile.
        before, self._role = self._role, ReporterRole.BYSTANDER
        if self._rules.wants_problems and situation_of(agent).is_catching_up:
            # This process was suspended, which may have given it problems that are about to end.
            self._settled_at = now + RETURN_TIME
        if now < self._settled_at or not self._has_current_view():
            return RETRY_INTERVAL
        is_troubled = self._is_troubled()
        is_survey_due = now >= self._survey_at
        if is_survey_due:
            self._survey_at = now + RECONCILE_INTERVAL + sender_choice.extra_interval
        # This is infinite without surveys, so that only `changed` brings the next idle
        # reconciliation.
        until_survey: float = self._survey_at - now
        if not (is_troubled or is_survey_due):
            self._first_found_at = {}
            return until_survey
        reporter = await sender_choice.reporter()
        role = role_in(
            before,
            me=agent.name,
            reporter=reporter,
            is_troubled=is_troubled,
            has_open_alerts=bool(self.told.open),
            is_near_front=sender_choice.is_near_front,
        )
        if role is ReporterRole.STANDBY:
            await self.told.exchange([reporter])
        elif role is ReporterRole.SUCCESSOR:
            await self.told.exchange(sender_choice.standbys())
        if not role.reports:
            # What this node has surveyed and gathered would be outdated when it next reports.
            self._unheld = None
            self._first_found_at = {}
            return min(until_survey, RECONCILE_INTERVAL + sender_choice.extra_interval)
        if is_survey_due and self._resources is not None and agent.outages() is not None:
            self._unheld = await self._resources.survey(self.told.open)
        self._role = role
        return min(until_survey, await self._report())

    def _is_troubled(self) -> bool:
        """Whether something may be wrong, or the end of something is still to be told."""
        agent = self._agent
        outages = agent.outages()
        if outages is not None:
            self._rules.record_outages(outages)
        if outages or self.told.open or self._unheld or self._rules.of_drained_members():
            return True
        # A node that cannot tell what is down may still have to post which members it misses.
        return self._rules.wants_problems and (outages is None or agent.has_member_problems())

    def _has_current_view(self) -> bool:
        """Whether this node's view of the cluster is current enough to raise alerts from it."""
        return may_act.may_report(situation_of(self._agent), uptime=self._agent.uptime)

    # As the reporter.

    async def _report(self) -> float:
        """Post what is new or due again; return the seconds until the next reconciliation."""
        snapshot, changes = await self._compare()
        if wait := self._gathering_delay(changes):
            return wait
        has_changes = bool(changes.news or changes.quiet)
        if has_changes or self._notifier.must_repeat(snapshot):
            wait = await self._delay_if_cut_off()
            if wait:
                return wait
        if not has_changes:
            # At most a repetition is due. That needs no claim, since it tells nothing new.
            return await self._plan_next(
                snapshot, changes, is_accepted=await self._tell(snapshot, changes)
            )
        # The claim keeps other members from posting. One may have posted just before it, so fetch
        # the log and compare again. Afterwards share the log, in case this node fails.
        async with self._sender_choice.claim() as is_claimed:
            if not is_claimed:
                self._role = ReporterRole.BYSTANDER
                return INTERVAL
            await self.told.exchange(self._sender_choice.standbys())
            snapshot, changes = await self._compare()
            is_accepted = await self._tell(snapshot, changes)
            await self.told.exchange(self._sender_choice.standbys())
        return await self._plan_next(snapshot, changes, is_accepted=is_accepted)

    async def _delay_if_cut_off(self) -> float:
        """Return the seconds to wait if this node may be the one that is cut off; 0 to post now."""
        agent = self._agent
        if not self._reconnection.is_awaited:
            return 0.0
        if not await self._reconnection.can_connect():
            if agent.trust:
                self._poster.report_unreachable()
                await self._sender_choice.yield_if_cut_off()
            return RETRY_INTERVAL
        # The receiver is reachable, so end the problem "does not accept posts" rather than post it.
        await self._poster.clear_problem_if_reachable(is_standing_by=False)
        await self._reconnection.meet_others()
        # The changes were found before the wait, so begin a new reconciliation if this node trusts
        # its view now, or may not judge at all. Otherwise it is still alone although its network
        # works, and posts what it has found.
        if agent.trust or not self._has_current_view():
            self._role = ReporterRole.BYSTANDER
            return REACTION_TIME
        return 0.0

    async def _plan_next(
        self, snapshot: ProblemSnapshot, changes: Changes, *, is_accepted: bool
    ) -> float:
        """Return the seconds until the next turn; after a failed post, another may take over."""
        if not is_accepted:
            if self._rules.wants_problems:
                self._reconnection.post_failed()
            await self._sender_choice.yield_if_cut_off()
            return RETRY_INTERVAL
        return max(
            REACTION_TIME,
            min(RECONCILE_INTERVAL, snapshot.seconds_to_next_due, changes.seconds_to_next_end),
        )

    async def _compare(self) -> tuple[ProblemSnapshot, Changes]:
        if unmuted := self._rules.unmuted(self.told.open):
            self.told.amend(unmuted)
        snapshot = await self._take_snapshot()
        now = self._agent.wall_clock()
        changes = changes_of(
            self.told.open,
            snapshot.found,
            snapshot.is_unknown,
            now,
            is_unwatched=partial(is_unwatched, self._agent),
        )
        return snapshot, changes

    async def _take_snapshot(self) -> ProblemSnapshot:
        """Return what is wrong now, and a test for the alerts that this node cannot judge."""
        agent = self._agent
        rules = self._rules
        answers = await agent.member_problems() if rules.wants_problems else None
        problems, silent = (answers.problems, set(answers.silent)) if answers else ([], set())
        outages = agent.outages()
        told = self.told.open
        if outages is None:
            # This node cannot tell what is down in the cluster. It speaks only of the members that
            # it misses, and of its own problems.
            listed = rules.of_missing_members() if self._has_current_view() else []
            problems = [reported for reported in problems if reported.member == agent.name]
        else:
            listed = [*(self._unheld or ()), *rules.of_outages(outages, told)]
        found: dict[str, PendingAlert] = {}
        for pending in (*listed, *rules.of_problems(problems, told)):
            key = pending.alert.key
            # Two sources may yield one alert, such as a survey and a member's report of an unheld
            # resource. The first pending alert that is due counts.
            if key not in found or not found[key].is_due:
                found[key] = pending
        rules.mute_flapping(found, told)
        if self._poster.format.is_for_people:
            found = without_consequences(found, told)

        def is_unknown(alert: Alert) -> bool:
            # An alert that is not found ends, unless this returns True. The cases, in order:
            # - an unheld resource: unknown until this reporter's first survey, if it makes surveys;
            # - this node's own problem (only members' problems have a label `kind`): always known;
            # - all else: unknown without a view, or while a member that has the problem is silent.
            if alert.is_direct and "resource" in alert.labels and self._unheld is None:
                return self._resources is not None
            if "kind" in alert.labels and alert.members == [agent.name]:
                return False
            return outages is None or not silent.isdisjoint(alert.members)

        waiting = (reported.due_in for reported in problems if reported.due_in)
        return ProblemSnapshot(found, is_unknown, min(waiting, default=math.inf))

    def _gathering_delay(self, changes: Changes) -> float:
        """Return for how many seconds new problems wait for more, so that they are one post."""
        now = self._agent.reactor.seconds()
        news = changes.news
        begun = [alert.key for alert in news if alert.ended is None]
        self._first_found_at = {key: self._first_found_at.get(key, now) for key in begun}
        if not begun or any(alert.is_direct for alert in news):
            return 0.0
        times = self._first_found_at.values()
        pause = RECONCILE_INTERVAL if self._awaits_instances(changes) else GATHER_TIME
        # Wait for `pause` after the newest problem, but at most `RECONCILE_INTERVAL` after the
        # oldest.
        wait = min(max(times) + pause, min(times) + RECONCILE_INTERVAL) - now
        return wait if wait > REACTION_TIME else 0.0

    def _awaits_instances(self, changes: Changes) -> bool:
        """Whether a chat's message would only list failed instances, which others may follow.

        A database dies, and each instance that needs it notices that at its own next check. The
        wait holds nothing else back: any other change ends it, such as the outage of the service.
        """
        post_format = self._poster.format
        if not post_format.is_for_people or post_format.is_per_problem or changes.quiet:
            return False
        return all(alert.name == INSTANCE and alert.ended is None for alert in changes.news)

    async def _tell(self, snapshot: ProblemSnapshot, changes: Changes) -> bool:
        """Post the news, and record what has changed; return False if a post has failed."""
        if changes.quiet:
            self.told.amend(changes.quiet)
        news = self._without_own_failure(changes.news)
        await self._rules.explain([alert for alert in news if alert.ended is None])
        # The process may have been suspended during the waits, and the news be outdated. Posting
        # nothing is no failure of the receiver, and a later reconciliation looks again.
        if may_act.is_stale(situation_of(self._agent)):
            return True
        return await self._notifier.tell(news, snapshot)

    def _without_own_failure(self, news: list[Alert]) -> list[Alert]:
        """Leave out that the receiver accepts no posts, if other news would refute that."""
        # This is the beginning of the problem that `Poster` reports. If it is the only news, it is
        # posted all the same.
        own = "webhook", self._agent.plugin, [self._agent.name], None
        others = [
            alert
            for alert in news
            if (alert.kind, alert.subject, alert.members, alert.ended) != own
        ]
        return others or news
