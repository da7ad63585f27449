"""Joins over connections that are silent, broken or segmented."""

import pytest

from serfd.protocol.serf.joins import Joined
from serfd.sim.streams import SEGMENT_MAX
from tests.sim.clusters import make


def test_an_unreachable_process_does_not_answer_and_the_node_gives_up_by_itself() -> None:
    cluster = make(2, 1, joined=False)
    with cluster.partition({"n1"}):
        asked = cluster.join("n0", "n1")
        cluster.run(seconds=11)
    assert asked.result == Joined(0, ("Failed to join 10.0.0.2: i/o timeout",))
    assert asked.took == cluster.config.gossip.tcp_timeout


def test_an_exchange_that_is_interrupted_for_long_ends_on_both_sides() -> None:
    cluster = make(2, 1, joined=False)
    asked = cluster.join("n0", "n1")
    cluster.run(seconds=0.0012)
    with cluster.partition({"n1"}):
        cluster.run(seconds=11)
    cluster.run(seconds=300)
    assert asked.result == Joined(0, ("Failed to join 10.0.0.2: i/o timeout",))
    assert all(process.sockets == {} for process in cluster.running)


def test_a_connection_whose_process_ends_is_reset() -> None:
    cluster = make(2, 1, joined=False)
    with cluster.slow("n1", 0.5):
        asked = cluster.join("n0", "n1")
        cluster.run(seconds=1.2)  # Accepted; the request is still on its way.
        assert len(cluster.processes["n1"].sockets) == 1
        cluster.kill("n1")
        cluster.run(seconds=5)
    assert asked.result == Joined(0, ("Failed to join 10.0.0.2: read: connection reset by peer",))


@pytest.mark.slow
def test_a_large_state_arrives_in_segments_and_in_order() -> None:
    cluster = make(40, 1, joined=False)
    for key in cluster.processes:
        cluster.update_tags(key, {"padding": key * 100})
    cluster.run(seconds=1)
    assert sum(len(p.machine.local.meta) for p in cluster.running) > SEGMENT_MAX / 2
    assert cluster.join_all() < 3.0
    late = cluster.start("late")
    cluster.join("late", "n0")
    cluster.run(seconds=0.1)
    assert late.node.member_count == 41
