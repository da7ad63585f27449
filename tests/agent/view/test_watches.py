"""Live selections of members."""

from random import Random

import pytest

from serfd.hooks import NOT_WELL, Agent, Selection, hookimpl

WEB = Selection(statuses=["alive"], tags={"role": "web"}, exclude=NOT_WELL)


class Watcher:
    def __init__(self, agent: Agent):
        self.agent, self.seen, self.pause = agent, [], 0
        self.watch = agent.watch(WEB, self.changed)

    @hookimpl
    def start(self):
        pass

    async def changed(self, watch):
        self.seen.append([member.name for member in watch.members])
        await self.agent.sleep(self.pause)


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(4)


def test_only_a_change_of_the_result_wakes_the_plugin(cluster):
    plugin = cluster.load(Watcher)
    cluster.update_tags("n2", role="web")
    cluster.update_tags("n3", role="db")
    cluster.fail("n4")
    cluster.update_tags("n2", health="critical")
    assert plugin.seen == [[], ["n2"], []]


def test_changes_during_a_call_lead_to_one_more_call(cluster):
    plugin = cluster.load(Watcher)
    plugin.pause = 8
    for tags in ({"role": "web"}, {"a": "1"}, {"role": "db"}):
        plugin.agent.update_tags(tags)
        cluster.run(1)
    assert plugin.seen == [[], ["n1"]]
    cluster.run(30)
    assert plugin.seen == [[], ["n1"], []]


@pytest.mark.parametrize("is_unloaded", [True, False])
def test_calls_end_with_the_watch_or_the_plugin(cluster, is_unloaded):
    plugin = cluster.load(Watcher)
    cluster.unload() if is_unloaded else plugin.watch.close()
    cluster.update_tags("n2", role="web")
    assert plugin.seen == [[]]
    assert list(plugin.watch.by_name) == ["n2"]


def test_a_watch_and_its_changes_agree_with_a_fresh_list(cluster):
    plugin, rng, copy = cluster.load(Watcher), Random(1), {}
    for _ in range(30):
        name = rng.choice(["n2", "n3"])
        if cluster.member(name).status.text != "alive":
            cluster.restart(name)
        elif rng.random() < 0.2:
            rng.choice([cluster.fail, cluster.leave])(name)
        else:
            cluster.update_tags(name, role=rng.choice(["web", "db"]), a=str(rng.random()))
        assert list(plugin.watch.members) == list(filter(WEB, plugin.agent.members()))
        if rng.random() < 0.5:
            for name, (before, after) in plugin.watch.changes().items():
                assert copy.get(name) == before != after
                copy[name] = after
            assert {name: each for name, each in copy.items() if each} == plugin.watch.by_name


def test_the_last_trusted_list_stays_and_then_catches_up(cluster):
    cluster.update_tags("n2", role="web")
    plugin = cluster.load(Watcher)
    raw = plugin.agent.watch(WEB, trusted=False)
    with cluster.partition("n1"):
        plugin.agent.update_tags({"role": "web"})
        cluster.run(1)
        assert (list(plugin.watch.by_name), list(raw.by_name)) == (["n2"], ["n1"])
    cluster.run(10)
    assert plugin.seen[-1] == ["n1", "n2"]
    assert all("n2" in each for each in plugin.seen)
