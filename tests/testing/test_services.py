"""The services in the settings of a simulated cluster."""

import pytest

from serfd.hooks import hookimpl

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
