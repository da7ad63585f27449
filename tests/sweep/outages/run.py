"""One run of the sweep of outages: the story, and the calm after it, audited each second."""

import traceback
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from serfd.features.status.feature import StatusFeature
from serfd.sim.truth import Shares
from serfd.system.logs.formats import details_of
from tests.sweep.audits import Complaint
from tests.sweep.outages.audit import BRIEF, PATIENCE, STARTUP, Audit
from tests.sweep.outages.plan import CHAT, FEED
from tests.sweep.outages.site import Site
from tests.sweep.outages.truth import Truth
from tests.sweep.stand_ins import IN_MEMORY, logging_to

WARM_UP = 45.0
"""Seconds before the first fault."""
ASK_EVERY = 5
"""Seconds between two `status -all`, which the members take turns to run."""
CATCH_UP = 45.0
"""Seconds after its pause in which a daemon may list the members that have failed as silent."""
CALM = 20
"""Seconds for which the run goes on after everything has been well for two minutes."""
POSTS_MAX = 300
"""The most posts to the chat or the feed in one run; a run with many faults has about 80."""
SETTLING_MAX = 900.0
"""Seconds after the end of the last fault in which everything must really work again."""


class OutageRun:
    """Plays a plan, and has the complaints."""

    def __init__(self, plan):
        self.plan, self.shares = plan, Shares()
        self._audit = Audit(self.shares)
        self._feed_audit = Audit(self.shares)
        with TemporaryDirectory(prefix="sweep-", dir=IN_MEMORY) as folder:
            self.fleet = site = Site(plan, Path(folder))
            self._truth = Truth(site)
            self.complaints = self._audit.complaints
            with logging_to(site):
                try:
                    self._play()
                except Exception:  # noqa: BLE001 - it must not end a sweep of many seeds
                    self._complain(site.now, f"error: {traceback.format_exc(-6)}")
                for daemon in filter(None, (one.daemon for one in site.hosts.values())):
                    daemon.end()
        self._audit.count_outages()
        for receiver in CHAT, FEED:
            if (posts := site.posts[receiver]) > POSTS_MAX:
                self._complain(site.now, f"flood: {receiver} has got {posts} posts")
        self.complaints += self._feed_audit.complaints
        for at, record in site.log:
            if "Traceback" in (details := details_of(record) or ""):
                self._complain(at, f"error: {record.name}: {record.getMessage()}\n{details}")

    def _play(self):
        site, steps = self.fleet, self.plan.steps
        for name in self.plan.names:
            site.pass_time(0.1)
            site.start(name)
        site.pass_time(WARM_UP)
        for step in steps:
            site.after(step.at, getattr(site, step.method), *step.arguments)
        ends_at = site.now + max((step.at + step.arguments[0] for step in steps), default=0)
        calm = 0
        for second in count():
            site.pass_time(1.0)
            self._look(second)
            calm = calm + 1 if site.now > ends_at and self._audit.is_all_well else 0
            if calm > CALM:
                return
            if site.now > ends_at + SETTLING_MAX:
                self._complain(site.now, "no recovery: something is still down")
                return

    def _look(self, second):
        site, audit = self.fleet, self._audit
        site.deploys.tick()
        reporters = [site.hosts[key] for key in self.plan.reporters]
        has_reporter = any(one.is_in_touch and not one.faults["receiver"] for one in reporters)
        states = self._truth.states()
        audit.take(site.now, states, has_reporter=has_reporter)
        site.alertmanager.tick()
        audit.alerts(site.alertmanager.firing(), site.alertmanager.twins())
        if self.plan.chat == "judged":
            site.chat.tick()
            audit.chat(site.chat.still_open(), site.chat.unknown(BRIEF, PATIENCE))
        if self.plan.events:
            site.feed.tick()
            self._feed_audit.take(
                site.now, states, has_reporter=has_reporter and not site.feed.stops
            )
            self._feed_audit.feed(site.feed.still_open(), site.feed.unknown(BRIEF, PATIENCE))
        askers = sorted(site.hosts.keys() - self._unsettled())
        if askers and second % ASK_EVERY == 0:
            site.spawn(self._ask(askers[second // ASK_EVERY % len(askers)]))

    async def _ask(self, asker):
        status = await StatusFeature.of(self.fleet.hosts[asker].daemon.agent).overview.read()
        is_catching_up = status.silent and self.fleet.now < self._truth.paused_at[asker] + CATCH_UP
        if self.fleet.hosts[asker].is_in_touch and not is_catching_up:
            # The answer takes a while, and may tell of what has broken since the last look.
            self._audit.update(self.fleet.now, self._truth.states())
            is_alone = self.fleet.hosts.keys() - self._unsettled() <= {asker}
            # Until its first late answer, a slow member looks silent (docs/spec/membership.md).
            is_slowing = self.fleet.now < self.fleet.slowed_at + STARTUP
            excused = self._starting().union(status.silent if is_slowing else ())
            self._audit.status(
                asker, status, excused, is_alone=is_alone, is_rejoining=self._is_rejoining()
            )

    def _is_rejoining(self):
        """Whether a host has just got its network back."""
        cut_off_at, now = self._truth.cut_off_at, self.fleet.now
        connected = (it for it in self.fleet.hosts.values() if not it.faults["network"])
        return any(now < cut_off_at[it.name] + BRIEF for it in connected)

    def _unsettled(self):
        """Return the hosts whose daemons are not in touch, or have only just got in touch."""
        absent_at, now = self._truth.absent_at, self.fleet.now
        hosts = self.fleet.hosts.values()
        return {it.name for it in hosts if not it.is_in_touch or now - absent_at[it.name] < STARTUP}

    def _starting(self):
        """Return those of the unsettled hosts whose daemons have run a moment ago."""
        attended_at, now = self._truth.attended_at, self.fleet.now
        return {key for key in self._unsettled() if now - attended_at[key] < STARTUP}

    def _complain(self, at, what):
        self.complaints.append(Complaint(at, what))
