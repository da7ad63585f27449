"""A resource without programs, clusters that hold it, and the commands that list and move it."""

import pytest

from serfd.hooks import Holder, HolderError, OwnedSettings, hookimpl

MAJORITY = {"quorum": "majority of 3"}
RUNNING, STARTS, FAILING = set(), [], set()


class Lamp:
    """Holds `lamp` as the plugin `owner` would, without programs. Each step takes 0.3 s."""

    Settings = OwnedSettings

    def __init__(self, agent, settings):
        self.agent = agent
        self.owners = settings.owners(agent)
        lease = self.owners.lease("lamp", lambda: self.holder.want(is_wanted=lease.is_held))
        self.holder = Holder(agent, "lamp", take=self.take, release=self.release, lease=lease)

    async def take(self):
        STARTS.append((self.agent.name, set(RUNNING)))
        await self.step("gained")
        RUNNING.add(self.agent.name)

    async def release(self):
        await self.step("lost")
        RUNNING.discard(self.agent.name)

    async def step(self, name):
        await self.agent.sleep(0.3)
        if (self.agent.name, name) in FAILING:
            raise HolderError(f"{name} is broken")

    @hookimpl
    async def stop(self):
        await self.owners.release()
        await self.holder.settled()


class Bystander:
    def __init__(self, agent):
        self.agent = agent


@pytest.fixture
def lamps(serf_cluster):
    """Make a cluster whose first nodes are candidates, in the order of their names."""

    def make(candidates=3, others=1, **settings):
        for each in RUNNING, STARTS, FAILING:
            each.clear()
        cluster = serf_cluster(candidates + others)
        names = cluster.names[:candidates]
        for name in names:
            cluster.update_tags(name, role="lamp")
        cluster.load(Lamp, on=names, **{"prefer": names, "tags": {"role": "lamp"}, **settings})
        cluster.load(Bystander, on=cluster.names)
        cluster.run(11)
        assert starts() == ["n1"]
        return cluster

    return make


def starts():
    """Return the members that have started the lamp since the last call."""
    assert all(running <= {name} for name, running in STARTS), "two members ran it"
    names = [name for name, _ in STARTS]
    STARTS.clear()
    return names


def resources(cluster, name):
    return cluster.plugin("bystander", on=name).agent.resources


def result(cluster, deferred):
    results = []
    deferred.addBoth(results.append)
    while not results:
        cluster.run(0.05)
    return results[0].raiseException() if hasattr(results[0], "raiseException") else results[0]


def listed(cluster, on):
    (resource,) = result(cluster, resources(cluster, on).survey()).resources
    return resource


def move(cluster, to, name="lamp", **options):
    return result(cluster, resources(cluster, cluster.names[-1]).move(name, to, **options))


def problems(cluster, name):
    return [each.cause for each in cluster.plugin("bystander", on=name).agent.problems()]
