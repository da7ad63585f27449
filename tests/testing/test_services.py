"""The services in the settings of a simulated cluster."""

import pytest

from serfd.hooks import DrainIncomplete, LastInstance, NodeProblem, hookimpl

WEB = {"web": {"port": 80}}


def offering(cluster):
    return [name for name in cluster.names if cluster.member(name).services]


def test_every_node_has_the_services_also_one_that_joins_or_restarts(serf_cluster):
    cluster = serf_cluster(3, services=WEB)
    assert offering(cluster) == ["n1", "n2", "n3"]
    cluster.join("n4", tags={"zone": "b"})
    cluster.fail("n2")
    cluster.restart("n2")
    cluster.restart("n3")
    assert sorted(offering(cluster)) == ["n1", "n2", "n3", "n4"]
    assert cluster.member("n4").tags["zone"] == "b"
    cluster.leave("n4")
    assert "n4" not in cluster.names


def test_a_node_that_only_has_services_still_gives_the_answers_of_the_test(serf_cluster):
    cluster = serf_cluster(2, services=WEB)
    cluster.answer("load", {"n2": "0.5"})
    cluster.restart("n2")
    assert cluster.query("load", source="n1", nodes=["n2"]) == {"n2": b"0.5"}


@pytest.mark.parametrize("own_process", [False, True])
def test_each_change_of_a_service_waits_during_a_hold(serf_cluster, own_process):
    class Recorder:
        seen = ()

        @hookimpl
        def service_changed(self, changes):
            self.seen += tuple(change.after.health for change in changes)

    cluster = serf_cluster(3)
    recorder = cluster.load(Recorder, own_process=own_process)
    with cluster.hold():
        for health in ("passing", "critical", "passing"):
            cluster.set_service("n2", "web", health, port=80)
        assert recorder.seen == ()
    assert recorder.seen == ("passing", "critical", "passing")


def test_the_change_of_a_failed_members_service_waits_during_a_hold(serf_cluster):
    class Recorder:
        seen = ()

        @hookimpl
        def service_changed(self, changes):
            self.seen += tuple(change.after.is_healthy for change in changes)

    cluster = serf_cluster(3)
    cluster.set_service("n2", "web", "passing", port=80)
    recorder = cluster.load(Recorder)
    recorder.seen = ()
    with cluster.hold():
        cluster.fail("n2")
        cluster.run(30)
        assert cluster.stats().waiting == 1
    assert recorder.seen == (False,)


class Reader:
    def __init__(self, agent):
        self.agent, self.seconds, self.listed = agent, 1, None
        agent.add_reader(self.apply, service="web")

    async def apply(self, change):
        await self.agent.sleep(self.seconds)
        self.listed = [it.member.name for it in self.agent.services("web") if it.is_healthy]


@pytest.mark.slow
@pytest.mark.parametrize("instance", ["web", ""])
def test_a_drain_returns_when_the_readers_have_applied_it(serf_cluster, instance):
    cluster = serf_cluster(2, services=WEB)
    reader = cluster.load(Reader)
    assert cluster.drain("n2", instance).confirmed == ("n1",)
    assert reader.listed == ["n1"]


@pytest.mark.slow
def test_a_drain_raises_what_serfctl_would_report(serf_cluster):
    cluster = serf_cluster(2, services=WEB)
    cluster.load(Reader).seconds = 1000
    with pytest.raises(ValueError, match=r"n2: .*'db'"):
        cluster.drain("n2", "db")
    with pytest.raises(LastInstance):
        cluster.drain("n2", "web", keep=2)
    with pytest.raises(DrainIncomplete, match="after 200 s, still waiting for n1"):
        cluster.drain("n2", "web", timeout=200)


def test_the_problems_of_any_node_can_be_read(serf_cluster):
    cluster = serf_cluster(3)
    cluster.load(Reader, on="n2").agent.report_problem(NodeProblem("lamp", "it is out", "light it"))
    found = [[each.cause for each in cluster.problems(on=name)] for name in cluster.names]
    assert found == [[], ["it is out"], []]
