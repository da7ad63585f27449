"""`DeploySurvey`: asks all members which versions they have, and one of them for the last deploys.

docs/spec/deploys.md has the messages. Plugins keep the records; this only passes them on.
"""

from collections.abc import Callable
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from serfd.agent.agent import Agent
from serfd.agent.asking import NoAnswer
from serfd.agent.surveys import LongTopic, SharedSurvey
from serfd.bounded import BoundedMap
from serfd.events import Status
from serfd.features.overview.deploy_values import ClusterDeploys, DeployRecord, ServiceDeploys
from serfd.problems import Retraction

SERVICES_MAX = 256
"""Services whose deploys plugins may report at a time; one more pushes out the oldest."""


class _Ask(Struct, frozen=True, array_like=True):
    serial: int = 0
    offset: Annotated[int, Meta(ge=0)] = 0
    service: str = ""
    """The service whose records are wanted. Without one, each service has only its newest, cut."""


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
        retraction = Retraction(self._reported)
        self._reported[retraction] = deploys
        return retraction

    def _reply(self, member: str, ask: _Ask) -> list[ServiceDeploys]:
        if ask.service:
            return [each for each in self._reported.values() if each.service == ask.service]
        return [
            replace(each, deploys=list(map(_without_members, each.deploys[:1])))
            for each in self._reported.values()
        ]

    async def _survey(self) -> ClusterDeploys:
        agent = self._agent
        present = (Status.ALIVE, Status.LEAVING)
        members = {it.name: it.status for it in agent.members()}
        asked = [name for name, it in members.items() if it in present or name == agent.name]
        answers = await self._topic.survey(asked, _Ask())
        reports: dict[str, dict[str, ServiceDeploys]] = {}
        for member, answer in sorted(answers.items()):
            for each in () if isinstance(answer, NoAnswer) else answer:
                reports.setdefault(each.service, {})[member] = each
        silent = {name for name, answer in answers.items() if answer is NoAnswer.SILENT}
        services = []
        unknown = set[str]()
        for service, by_member in sorted(reports.items()):
            versions = {k: it.versions[k] for k, it in by_member.items() if k in it.versions}
            deploys = await self._records(service, by_member, silent)
            services.append(ServiceDeploys(service, versions, deploys))
            named = {name for each in deploys for name in (*each.members, *each.left_out)}
            unknown.update(it for it in named - by_member.keys() if it in members)
        return ClusterDeploys(services, sorted(unknown), sorted(silent))

    async def _records(
        self, service: str, reports: dict[str, ServiceDeploys], silent: set[str]
    ) -> list[DeployRecord]:
        """Ask a member that knows the newest deploy, at best this node; add to `silent` ones."""
        known = {name: it.deploys[0] for name, it in reports.items() if it.deploys}
        if not known:
            return []
        newest = max(known.values(), key=lambda each: each.time)
        sources = [name for name, each in known.items() if each.id == newest.id]
        source = self._agent.name if self._agent.name in sources else sources[0]
        answer = await self._topic.ask(source, _Ask(service=service))
        if isinstance(answer, NoAnswer) or not answer:
            silent.add(source)
            return [newest]
        return answer[0].deploys


def _without_members(record: DeployRecord) -> DeployRecord:
    return replace(record, members={}, left_out=[], catch_ups={})
