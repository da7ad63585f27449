"""A stop that takes its time only while the lease is renewed costs nothing after a crash."""

import pytest

from serfd.hooks import OwnedResource, ResourceSettings
from tests.plugins.owner.resources import MAJORITY, NODES

pytestmark = pytest.mark.slow


def resources(cluster, **times):
    """Return the resource of each node; n1 is preferred."""

    class Plugin:
        Settings = ResourceSettings

        def __init__(self, agent, settings):
            self.agent = agent
            self.resource = OwnedResource(
                agent, "it", settings, lambda: None, start_max=0, needs_allowance=False, **times
            )

    return [each.resource for each in cluster.load(Plugin, on=NODES, **MAJORITY)]


def run_until(cluster, condition):
    limit = cluster.now + 60
    while not condition():
        assert cluster.now < limit
        cluster.run(0.05)


@pytest.mark.parametrize(("kind", "waited"), [("stop_time", 10), ("linger", 0)])
def test_the_next_holder_waits_for_stop_time_but_not_for_linger(serf_cluster, kind, waited):
    cluster = serf_cluster(3)
    first, second, _ = resources(cluster, **{kind: 10})
    cluster.run(30)
    assert first.is_wanted
    with cluster.simulation.partition({"n1"}):
        run_until(cluster, lambda: second.is_wanted)
    assert waited < cluster.now - first.granted_until < waited + 1


def test_a_grant_ends_sooner_when_fail_after_shortens_the_lease(serf_cluster):
    cluster = serf_cluster(3, fail_after="1s")
    first, *_ = resources(cluster, linger=2)
    cluster.run(30)
    cluster.fail("n3")
    cluster.run(10)
    assert first.granted_until > cluster.now + 2
    cluster.restart("n3")
    run_until(cluster, lambda: cluster.plugin(on="n1").agent.fail_after)
    cluster.run(1.1)  # until the next renewal
    assert cluster.now < first.granted_until < cluster.now + 1
