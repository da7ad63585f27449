"""A few nodes meet a cluster that is so much larger that they do not gossip its members."""

import pytest

from serfd.protocol.gossip import merges
from tests.sim.clusters import make, seeds


def join_the_larger(cluster):
    cluster.join("a", "n0")


def be_contacted(cluster):
    cluster.join("n0", "a")


def start_a_bridge(cluster):
    cluster.start("bridge")
    cluster.join("bridge", "a", "n0")


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
@pytest.mark.parametrize("meet", [join_the_larger, be_contacted, start_a_bridge])
def test_all_members_of_both_sides_find_each_other_despite_loss(meet, seed, monkeypatch):
    monkeypatch.setattr(merges, "GOSSIP_RATIO", 3)  # so that twelve members are enough
    cluster = make(12, seed)
    cluster.start("a")
    cluster.start("b")
    cluster.join("b", "a")
    cluster.run(3)
    with cluster.lossy(0.1):
        meet(cluster)
        cluster.run_until(cluster.all_list_all, 10)
    assert not cluster.happened("member-failed")
