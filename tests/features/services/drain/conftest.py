"""A simulated cluster with web hosts and balancers."""

import pytest
from twisted.python.failure import Failure

from serfd.hooks import Struct, hookimpl


class Operator:
    """Gives a test the agent of a node."""

    def __init__(self, agent):
        self.agent = agent
        self.healths = []
        """Of the node's instances, as it has announced them since it started."""

    @hookimpl
    def first_tags(self):
        self.member_update([self.agent.me])
        return {}

    @hookimpl
    def member_update(self, members):
        own = [each for each in members if each.name == self.agent.name]
        self.healths += [each.health for each in self.agent.catalog.instances(own)]


class Balancer:
    """A reader that takes `seconds` to apply a change."""

    class Settings(Struct):
        service: str = "web"
        seconds: float = 0.0
        starts_in: float = 0.0

    def __init__(self, agent, settings):
        self.agent, self.settings = agent, settings
        self.applied, self.error = [], None
        self.end = agent.add_reader(self.apply, service=settings.service)

    @hookimpl
    async def start(self):
        await self.agent.sleep(self.settings.starts_in)

    async def apply(self, change):
        healthy = [each.member.name for each in self.agent.services("web") if each.is_healthy]
        if self.error:
            raise self.error
        change.explain("reloading")
        await self.agent.sleep(self.settings.seconds)
        self.applied.append((self.agent.reactor.seconds(), change.member, healthy))


class Wait:
    """A drain or a return that has begun."""

    def __init__(self, cluster, begin, *args, **options):
        self.cluster, self.states = cluster, []
        self.outcome = self.ended_at = None
        self.deferred = begin(*args, progress=self.states.append, **options).addBoth(self._ended)

    def _ended(self, outcome):
        self.outcome, self.ended_at = outcome, self.cluster.now

    def is_open_after(self, seconds):
        self.cluster.run(seconds)
        return self.outcome is None

    def result(self, within=70):
        end = self.cluster.now + within
        while self.is_open_after(0.1):
            assert self.cluster.now < end, self.states[-1].text
        if isinstance(self.outcome, Failure):
            self.outcome.raiseException()
        return self.outcome


class Site:
    """`webs` have an instance `web` each, without checks unless a test registers some."""

    def __init__(self, cluster, webs, folder):
        self.cluster, self.folder = cluster, folder
        for name in webs:
            cluster.load(Operator, on=name)
            self.register(name)

    def agent(self, name):
        return self.cluster.plugin("operator", on=name).agent

    def register(self, name, instance="web", /, **table):
        self.agent(name).registry.register(instance, {"port": 80, **table})
        self.cluster.settle()

    def drain(self, name, instance="web", **options):
        return Wait(self.cluster, self.agent(name).drain, instance, **{"delay": 0, **options})

    def undrain(self, name, instance="web", **options):
        return Wait(self.cluster, self.agent(name).undrain, instance, **options)

    def maintenance(self, name):
        return dict(self.agent(name).registry.maintenance())

    def healthy(self, on):
        return [each.member.name for each in self.agent(on).services("web") if each.is_healthy]

    def file(self, on, **settings):
        """Let a node keep a file with the healthy hosts; return a function that reads it."""
        template, target = self.folder / "list.j2", self.folder / f"list-{on}"
        template.write_text("{% for it in services.web %}{{ it.member.name }} {% endfor %}")
        settings = {"service": "web", "template": str(template), **settings}
        self.cluster.load("template", on=on, target=str(target), **settings)
        self.cluster.run(1)
        return lambda: target.read_text().split()


@pytest.fixture
def site(serf_cluster, tmp_path):
    """Make a cluster whose first `webs` nodes have the service."""

    def make(size=4, webs=2, **settings):
        cluster = serf_cluster(size, **settings)
        return Site(cluster, cluster.names[:webs], tmp_path)

    return make
