"""What the sender says of an event that the cluster has found too old."""

import pytest

from serfd.hooks import hookimpl
from serfd.protocol.serf.recent_ring import RING_SIZE
from tests.features.status.overview.jobs import Hooks
from tests.features.status.overview.waiting import Client

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(3, hook_timeout="5m")
    with cluster.errors_allowed():
        yield cluster


def overtake(cluster):
    for _ in range(RING_SIZE + 20):
        cluster.simulation.user_event("n2", "tick")
    cluster.simulation.pass_time(20)


def warnings(cluster):
    return [problem.cause for problem in cluster.problems() if problem.kind == "event"]


def lose(cluster):
    with cluster.partition("n1"):
        cluster.user_event("deploy", "v1", source="n1")
        overtake(cluster)
    cluster.run(5)


def test_the_status_names_the_event_until_it_is_sent_again(cluster):
    lose(cluster)
    cluster.user_event("deploy", "v2", source="n1")
    assert warnings(cluster) == [
        "1 user event(s) sent while this node was out of touch may have reached nobody: 'deploy'"
    ]
    cluster.user_event("deploy", "v1", source="n1")
    assert warnings(cluster) == []


def test_a_reload_ends_the_warning(cluster):
    cluster.load(Hooks().plugin, "job")
    lose(cluster)
    assert warnings(cluster)
    cluster.reload("job")
    assert warnings(cluster) == []


def test_a_cluster_that_starts_again_has_lost_no_event_of_its_first_member(cluster):
    hooks = Hooks()
    cluster.load(hooks.plugin, "job", on=["n1", "n2"])
    cluster.run(5)
    cluster.simulation.kill("n3")
    cluster.stop("n1")
    cluster.stop("n2")
    cluster.restart("n1")
    cluster.user_event("deploy", source="n1")
    cluster.restart("n2")
    cluster.run(30)
    assert (sorted(hooks.ran), warnings(cluster)) == (["n1", "n2"], [])


@pytest.mark.parametrize("once", [False, True])
def test_an_event_from_before_the_join_is_not_sent_again_if_once_has_it(cluster, once):
    ran = []

    class Job:
        @hookimpl
        def user_event(self, agent, event):
            if event.name == "deploy":
                ran.append(agent.name)

    cluster.load(Job, "job", on=["n1", "n2"], once=once)
    with cluster.partition("n1"):
        cluster.restart("n1")
        cluster.simulation.user_event("n1", "deploy")
        overtake(cluster)
    cluster.run(60)
    assert len(ran) == len(set(ran)) == (1 if once else 2)
    assert bool(warnings(cluster)) == once


@pytest.mark.parametrize("on", [["n1"], ["n1", "n2"]], ids=str)
@pytest.mark.parametrize("is_joining", [False, True])
def test_a_wait_for_such_an_event_does_not_succeed(cluster, on, is_joining):
    hooks = Hooks()
    hooks.slow = {"n1"}
    cluster.load(hooks.plugin, "job", on=on)
    _ = cluster._hosts["n2"], cluster._hosts["n3"]  # starts their daemons
    client = Client(cluster)
    with cluster.simulation.partition({"n1"}):
        client.pass_time(30)
        if is_joining:
            cluster.restart("n1")
        wait = client.begin(timeout=200)
        overtake(cluster)
    client.pass_time(90)
    hooks.slow.clear()
    assert wait.finish().result == "unknown"
    assert ("sent again" if is_joining else "may have reached nobody") in wait.detail("n1")
    assert wait.seconds < 150
