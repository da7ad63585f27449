"""`Expectations`: how many instances each service should have, and the problems if it has fewer.

An expectation comes from the setting `expected_instances`, or from a plugin that has installed a
service and so expects one instance of it. Expectations are not gossiped. A member that has one
reports it as a problem of its own while it is not met. So `serfctl status -all` and alerts show it
even if the member that collects them lacks the setting.
"""

from collections.abc import Callable, Mapping

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from serfd.agent.outages.expected_service import ServiceRecord
from serfd.agent.outages.outage import UNMET
from serfd.agent.outages.outages import Outages
from serfd.agent.outages.records_file import RecordsFile
from serfd.agent.outages.rules import vanished_services
from serfd.agent.running_node import RunningNode
from serfd.base.bounded import BoundedMap
from serfd.base.problems import ProblemSet, Retraction
from serfd.system.timer import Timer

INSTALLED_MAX = 256
"""Services that plugins may expect at a time; one more pushes out the oldest."""
RELOAD_TIME = 10.0
"""Seconds for which a plugin's expectation outlasts its end, so that a reload ends no outage."""


class _Expectation(Retraction):
    """One plugin's expectation. Calling it removes it from `reported`, and then calls `ended`."""

    def __init__(self, reported: BoundedMap[Retraction, str], ended: Callable[[], None]) -> None:
        super().__init__(reported)
        self._ended = ended

    def __call__(self) -> None:
        super().__call__()
        self._ended()


class Expectations:
    """Joins the setting `expected_instances` with what plugins have installed."""

    def __init__(self, agent: RunningNode, outages: Outages, state_dir: str) -> None:
        self._outages = outages
        self._stored = RecordsFile(agent, state_dir)
        self._configured: Mapping[str, int] = {}
        self._installed: BoundedMap[Retraction, str] = BoundedMap(INSTALLED_MAX)
        self._recently_installed: set[str] = set()
        """The services in `_installed`, and those that have left it within `RELOAD_TIME`."""
        self._forgetting = Timer(agent.reactor, self._forget_uninstalled)
        self._problems = ProblemSet(agent.report_problem)
        self._unfollow: Callable[[], None] | None = None
        self._is_stopped = False

    def configure(self, counts: Mapping[str, int]) -> None:
        """Take the setting `expected_instances`, which has precedence over plugins."""
        self._configured = {name.lower(): count for name, count in counts.items()}
        self._apply()

    def expect(self, service: str) -> Retraction:
        """Expect an instance of a service until the result is called."""
        expectation = _Expectation(self._installed, self._forget_soon)
        self._installed[expectation] = service.lower()
        self._recently_installed.add(service.lower())
        self._apply()
        return expectation

    def stop(self) -> Deferred[str]:
        """Set no further timer; fires when the file is written."""
        self._is_stopped = True
        self._forgetting.cancel()
        return self._stored.file.stop()

    def _forget_soon(self) -> None:
        if not self._is_stopped:
            self._forgetting.set(RELOAD_TIME)

    def _forget_uninstalled(self) -> None:
        self._recently_installed = set(self._installed.values())
        self._apply()

    def _apply(self) -> None:
        """Give `Outages` the current counts, and follow it for as long as anything is expected."""
        counts = dict.fromkeys(self._recently_installed, 1) | dict(self._configured)
        # A configured 0 cancels the expectation of a plugin.
        expected = {name: count for name, count in sorted(counts.items()) if count}
        self._outages.expect(expected, self._stored.records)
        if expected and self._unfollow is None and not self._is_stopped:
            self._unfollow = self._outages.follow(self._report, with_shortages=True)
        elif not expected and self._unfollow is not None:
            self._unfollow()
            self._unfollow = None
        self._report()

    def _report(self) -> None:
        """List a problem for each unmet expectation, and store the services' records."""
        problems = []
        records: Mapping[str, ServiceRecord] = {}
        verdict = self._outages.verdict() if self._outages.expected else None
        if verdict is not None:
            # Only vanished services need this problem: every member can see for itself that one
            # with a critical instance is down.
            for outage in vanished_services(verdict.outages):
                if not outage.is_pending:
                    problems.append(replace(outage.problem, kind=UNMET))
            problems += verdict.shortages
            records = verdict.records
        if not self._is_stopped:
            self._stored.update(self._outages.expected, records)
        self._problems.replace(problems)
