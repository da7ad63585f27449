"""`Rounds`: runs each check again and again, and knows the status of each.

A node has one `Rounds` for the checks of its services, and one for each plugin that checks the
whole node. A check with a `ttl` becomes critical when its reports stop. With an infinite `ttl`, the
caller sets the status by `decide`.
"""

import json
import logging
from collections.abc import Callable, Iterable, Mapping
from math import inf
from pathlib import Path

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from serfd.base.limits import Backoff
from serfd.base.problems import NodeProblem, ProblemSet
from serfd.features.services.checks.check import Check, CheckOwner, TlsContexts
from serfd.features.services.checks.flapping import Flapping
from serfd.features.services.checks.pace import Pace
from serfd.features.services.checks.plan import CheckPlan
from serfd.features.services.checks.reports import Reports, TtlReport
from serfd.features.services.checks.verdict import Finding, Health, Verdict, one_line

EARLY_RETRY = Backoff(first=10.0, longest=inf)
"""The pauses, in seconds, between the runs of a check that has been critical from its start, if
they are shorter than its interval. The checked program may be starting too."""
SUMMARY_MAX = 800
"""Bytes of an answer to a query, of which gossip carries 1,024 with everything around them."""


class Rounds:
    """Runs checks at their times, and takes the reports for those with a `ttl`."""

    def __init__(
        self, agent: CheckOwner, changed: Callable[[str], None], *, rate: float, file: Path | None
    ) -> None:
        """Call `run` next.

        Args:
            agent: a plugin's agent, or the like.
            changed: is called with a check's name after each of its results.
            rate: the most checks that will start per second.
            file: keeps reports across a restart.
        """
        self._agent = agent
        self._changed = changed
        self._pace = Pace(agent.random, rate)
        # Shared, because each has a copy of all certificate authorities: more than 1 MB.
        self._tls_contexts: TlsContexts = {}
        self._plans: dict[str, CheckPlan] = {}
        self._timer_cancellers: dict[str, Callable[[], None]] = {}
        """Each cancels a check's next start, or the end of its `ttl`."""
        self._running: dict[str, Deferred[Finding]] = {}
        self._early_failures: dict[str, int] = {}
        """For each check that has been critical from its start, how often it has run."""
        self._problems = ProblemSet(agent.report_problem)
        self._flapping: dict[str, Flapping] = {}
        """For each check whose status has ever become worse."""
        self.is_in_maintenance: Callable[[str], bool] = lambda _: False
        """Whether a check's subject is withdrawn, so that its failures are no flapping."""
        self.is_outage: Callable[[str], bool] = lambda _: False
        """Whether it is an outage if a check is critical; see `review_outages`."""
        self.lists_warning: Callable[[str], bool] = lambda _: True
        """Whether it is a problem if a check warns; see `review_problems`."""
        self.initial_status: Callable[[str], Health] = lambda _: Health.CRITICAL
        """The status that the caller gives a check with a `ttl` before its first report."""
        self._reports = Reports(agent, file)
        self._checks: dict[str, Check] = {}
        """The checks that serfd runs itself: those without a `ttl`."""
        self.verdicts: dict[str, Verdict] = {}
        self.unproven: set[str] = set()
        """The checks without a result since they were added, or since `recheck`."""

    def run(self, plans: Mapping[str, CheckPlan]) -> None:
        """Run exactly these checks; new and changed ones start at once. A name keeps its status."""
        before, self._plans = self._plans, dict(plans)
        self.verdicts = {name: self.verdicts.get(name) or Verdict() for name in plans}
        self.unproven = (self.unproven & plans.keys()) | (plans.keys() - before.keys())
        self._checks = {k: v for k, v in self._checks.items() if plans.get(k) == before[k]}
        for name in before.keys() - plans.keys():
            self._halt(name)
            self._problems.set(name, None)
            if name in self._flapping:
                self._flapping.pop(name).stop()
        changed = [name for name, plan in plans.items() if plan != before.get(name)]
        # A check that is redefined before its first report gets its whole `ttl` again.
        anew = {name for name in changed if name in before and self.verdicts[name].health is None}
        self._reports.keep_only(lambda name: self.is_reported(name) and name not in anew)
        for name in changed:
            self._halt(name)
            self._begin(name, plans[name])

    def recheck(self, name: str) -> None:
        """Run a check now, in place of a run that has begun. A report that is valid stays so."""
        if name not in self._checks:
            self.unproven.discard(name)
            return
        self.unproven.add(name)
        self._halt(name)
        self._run_soon(name)

    def hurry(self, name: str) -> None:
        """Run a check now, unless it is running or about to."""
        if name in self._checks and name not in self._running and name not in self.unproven:
            self._timer_cancellers.pop(name)()
            self._run_soon(name)

    def fault(self, name: str) -> str:
        """Return why a check cannot be relied on to pass; empty if nothing speaks against it."""
        verdict = self.verdicts[name]
        if name in self.unproven:
            return f"check {name!r} has no new result yet"
        if verdict.health is None:
            return ""
        if verdict.latest.health is Health.CRITICAL:
            return _described(name, verdict.latest)
        if verdict.health is Health.CRITICAL:
            return f"check {name!r} has not passed often enough"
        return ""

    def review_outages(self) -> None:
        """Update the problems of the critical checks, because `is_outage` may answer otherwise."""
        self.review_problems(map(str, self._problems.current))

    def review_problems(self, names: Iterable[str]) -> None:
        """Update the problems of these checks, because their settings may have changed."""
        for name in names:
            if self.verdicts[name].health is not None:
                self._list_problem(name)

    def reread_authorities(self) -> None:
        """Let the checks read their `ca_file` again."""
        self._tls_contexts.clear()

    def stop(self) -> Deferred[str]:
        """End all checks; fires when the reports are stored."""
        for name in self._plans:
            self._halt(name)
        self._problems.replace(())
        while self._flapping:
            self._flapping.popitem()[1].stop()
        self._plans = {}
        self._checks = {}
        return self._reports.stop()

    def is_reported(self, name: str) -> bool:
        """Whether there is a check of this name whose program reports its status itself."""
        return name in self._plans and self._plans[name].check.ttl not in (None, inf)

    def _has_report_valid_at(self, name: str, time: float) -> bool:
        """Whether a check has a report that does not expire before `time`."""
        report = self._reports.latest.get(name) if self.is_reported(name) else None
        return report is not None and report.received_at + self._report_valid_for(name) >= time

    def summary(self, statuses: Mapping[str, Health]) -> str:
        """Return those that are not passing, the worst first, as JSON that fits into an answer."""

        def encoded(value: object) -> bytes:
            return json.dumps(value, ensure_ascii=False).encode("utf-8", "replace")

        unwell = [name for name, status in statuses.items() if status is not Health.PASSING]
        found: dict[str, str] = {}
        for name in sorted(unwell, key=lambda name: (-statuses[name], name)):
            more = {**found, name: f"{statuses[name].text}: {self.verdicts[name].latest.note}"}
            if len(encoded(more)) > SUMMARY_MAX:
                found["..."] = f"and {len(unwell) - len(found)} more"
                break
            found = more
        return encoded(found).decode()

    def report(self, name: str, health: Health, note: str) -> None:
        """Take the status that a program has reported, which needs no confirmation."""
        finding = Finding(health, one_line(note))
        self._reports.add(name, finding, is_news=health is not self.verdicts[name].health)
        self._halt(name)
        self._set_timer(name, self._report_valid_for(name), self._report_missed)
        self._record(name, finding)

    def decide(self, name: str, finding: Finding) -> None:
        """Set the status of a check with an infinite `ttl`, which neither runs nor is stored."""
        if self.verdicts[name].health is None or finding != self.verdicts[name].latest:
            self._record(name, finding)

    def _begin(self, name: str, plan: CheckPlan) -> None:
        """Plan a check's first run or, with a `ttl`, wait for a report or resume a stored one."""
        if plan.check.ttl == inf:
            return
        if plan.check.ttl is None:
            self._checks[name] = Check(self._agent, plan.check, plan.timeout, self._tls_contexts)
            self._early_failures[name] = 0
            self._run_soon(name)
            return
        seconds_left = self._report_valid_for(name)
        report = self._reports.latest.get(name)
        if report is not None:
            seconds_left -= self._agent.reactor.seconds() - report.received_at
        if self.verdicts[name].health is None:
            self._resume(name, report, has_expired=seconds_left <= 0)
        self._set_timer(name, max(0.0, seconds_left), self._report_missed)

    def _set_timer(self, name: str, delay: float, function: Callable[[str], None]) -> None:
        self._timer_cancellers[name] = self._agent.later(delay, function, name)

    def _halt(self, name: str) -> None:
        self._early_failures.pop(name, None)
        if name in self._timer_cancellers:
            self._timer_cancellers.pop(name)()
        if name in self._running:
            self._running.pop(name).cancel()

    def _record(
        self, name: str, finding: Finding, *, failures: int = 1, successes: int = 1
    ) -> None:
        """Add a finding to a check's verdict, log a new status, and update its problems."""
        verdict = self.verdicts[name]
        before = verdict.health
        self.unproven.discard(name)
        verdict.add(finding, failures=failures, successes=successes)
        if verdict.health is not before:
            self._log_status(name)
        has_failed = verdict.health is Health.CRITICAL and before not in (None, Health.CRITICAL)
        if has_failed and not self.is_in_maintenance(name):
            if name not in self._flapping:
                self._flapping[name] = Flapping(self._agent, name)
            self._flapping[name].fell(finding.note)
        # The problem follows the latest finding, so it waits until the status agrees with that.
        if verdict.health is finding.health:
            self._list_problem(name)
        self._changed(name)

    def _log_status(self, name: str) -> None:
        finding = self.verdicts[name].confirmed
        level = logging.INFO if finding.health is Health.PASSING else logging.WARNING
        text = _described(name, finding)
        self._agent.logger.log(level, "%s", text)
        self._agent.record("check", text)

    def _list_problem(self, name: str) -> None:
        finding = self.verdicts[name].confirmed
        problem = None
        if finding.health is Health.CRITICAL:
            cause = _described(name, finding)
            remedy = "its service or member is unhealthy until you fix the fault that it reports"
            problem = NodeProblem(
                "check", cause, remedy, subject=name, is_outage=self.is_outage(name)
            )
        elif finding.health is Health.WARNING and self.lists_warning(name):
            cause = f"check {name!r} warns: {finding.note or 'no output'}"
            remedy = "fix the fault that the check reports, before it becomes critical"
            problem = NodeProblem("check", cause, remedy, subject=name)
        self._problems.set(name, problem)

    # Reports.

    def _resume(self, name: str, report: TtlReport | None, *, has_expired: bool) -> None:
        """Give a check without a result the status that follows from its stored report, if any."""
        if report is None:
            initial = self.initial_status(name)
            if initial is not Health.CRITICAL:
                # Stored as a report, so that it expires on time even if serfd restarts.
                self._reports.add(name, Finding(initial), is_news=False)
            return
        # An expired report counts at once, or the initial status would be announced first.
        self.verdicts[name].add(self._lack_of_reports(name) if has_expired else report.finding)
        self._list_problem(name)
        if has_expired:
            self._log_status(name)

    def _report_valid_for(self, name: str) -> float:
        check = self._plans[name].check
        assert check.ttl is not None
        return check.ttl + (check.ttl / 2 if check.grace is None else check.grace)

    def _report_missed(self, name: str) -> None:
        del self._timer_cancellers[name]
        self._record(name, self._lack_of_reports(name))

    def _lack_of_reports(self, name: str) -> Finding:
        return Finding(Health.CRITICAL, f"no report for {self._report_valid_for(name):g} s")

    # Checks that serfd runs.

    def _run_soon(self, name: str) -> None:
        now = self._agent.reactor.seconds()
        self._set_timer(name, self._pace.first(now) - now, self._start)

    def _start(self, name: str) -> None:
        """Begin a run. It is not returned to the timer, which would delay the daemon's end."""
        del self._timer_cancellers[name]
        started = self._agent.reactor.seconds()
        running = self._running[name] = self._checks[name].run()
        _ = running.addBoth(self._ended, name, started)

    def _ended(self, finding: Finding | Failure, name: str, started: float) -> None:
        agent = self._agent
        if isinstance(finding, Failure):
            if finding.check(CancelledError):
                return
            agent.logger.error("check %r failed", name, extra={"details": finding})
            finding = Finding(Health.CRITICAL, "internal error: see serfd's log")
        if self._running.pop(name, None) is None:
            return
        plan = self._plans[name]
        now = agent.reactor.seconds()
        interval = plan.interval
        failures = self._early_failures.pop(name, None)
        if failures is not None and finding.health is Health.CRITICAL:
            self._early_failures[name] = failures + 1
            interval = min(interval, EARLY_RETRY.pause(failures + 1))
        self._set_timer(name, self._pace.next(now, started, interval) - now, self._start)
        agent.metrics.count("checks")
        agent.metrics.count("failed", 0 if finding.health is Health.PASSING else 1)
        agent.metrics.sample("seconds", now - started)
        self._record(name, finding, failures=plan.failures, successes=plan.successes)


def _described(name: str, finding: Finding) -> str:
    return f"check {name!r} is {finding.health.text}: {finding.note or 'no output'}"
