"""`DeploySurvey`: asks all members which versions they have, and one of them for the last deploys.

This serves `serfctl deploys`. Plugins keep the records; this only passes them on.
docs/spec/deploys.md has the messages.
"""

from collections.abc import Callable

from msgspec.structs import replace

from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer
from serfd.agent.surveys import LongTopic, SharedSurvey
from serfd.base.bounded import BoundedMap
from serfd.base.problems import Retraction
from serfd.features.status.long_question import LongQuestion
from serfd.features.status.overview.cluster_deploys import (
    ClusterDeploys,
    DeployRecord,
    ServiceDeploys,
)
from serfd.features.status.overview.reports import askable

SERVICES_MAX = 256
"""Services whose deploys plugins may report at a time; one more pushes out the oldest."""


class _Ask(LongQuestion, frozen=True):
    service: str = ""
    """The service whose records are wanted. If it is empty, the answer has each service's newest
    record, without the members."""


class DeploySurvey:
    """Collects the versions and deploys of the cluster, and answers those who do so elsewhere."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._reported: BoundedMap[Retraction, ServiceDeploys] = BoundedMap(SERVICES_MAX)
        self._topic = LongTopic(agent, "/deploys", _Ask, list[ServiceDeploys], self._reply)
        self.read = SharedSurvey(self._survey).read
        """Returns the deploys of the cluster. Silent members delay it by about a second."""

    def report(self, deploys: ServiceDeploys) -> Callable[[], None]:
        """Answer with these deploys and this node's version, until the result is called."""
        # The object is the report's key, and calling it removes that key.
        retraction = Retraction(self._reported)
        self._reported[retraction] = deploys
        return retraction

    def _reply(self, _: str, ask: _Ask) -> list[ServiceDeploys]:
        if ask.service:
            return [report for report in self._reported.values() if report.service == ask.service]
        return [
            replace(report, deploys=list(map(_without_members, report.deploys[:1])))
            for report in self._reported.values()
        ]

    async def _survey(self) -> ClusterDeploys:
        members = self._agent.members()
        known = {member.name for member in members}
        answers = await self._topic.survey(askable(members, self._agent.name), _Ask())
        reports: dict[str, dict[str, ServiceDeploys]] = {}
        for member, answer in sorted(answers.items()):
            for reported in () if isinstance(answer, NoAnswer) else answer:
                reports.setdefault(reported.service, {})[member] = reported
        silent = {name for name, answer in answers.items() if answer is NoAnswer.SILENT}
        services = []
        unreported_members = set[str]()
        for service, by_member in sorted(reports.items()):
            # Each member is believed only about its own version.
            versions = {
                k: report.versions[k] for k, report in by_member.items() if k in report.versions
            }
            deploys = await self._records(service, by_member, silent)
            services.append(ServiceDeploys(service, versions, deploys))
            named = {name for deploy in deploys for name in (*deploy.members, *deploy.left_out)}
            unreported_members |= (named & known) - by_member.keys()
        return ClusterDeploys(services, sorted(unreported_members), sorted(silent))

    async def _records(
        self, service: str, reports: dict[str, ServiceDeploys], silent: set[str]
    ) -> list[DeployRecord]:
        """Return a service's deploys, from a member that knows the newest; at best this node.

        If that member does not answer, add it to `silent`, and return only the newest deploy.
        """
        known = {name: report.deploys[0] for name, report in reports.items() if report.deploys}
        if not known:
            return []
        newest = max(known.values(), key=lambda deploy: deploy.time)
        sources = [name for name, deploy in known.items() if deploy.id == newest.id]
        source = self._agent.name if self._agent.name in sources else sources[0]
        answer = await self._topic.ask(source, _Ask(service=service))
        if isinstance(answer, NoAnswer) or not answer:
            silent.add(source)
            return [newest]
        return answer[0].deploys


def _without_members(record: DeployRecord) -> DeployRecord:
    return replace(record, members={}, left_out=[], catch_ups={})
