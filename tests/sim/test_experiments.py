"""The experiments of docs/internals/experiments.md, in small clusters."""

import pytest

from scripts import experiments
from scripts.large_cluster import LargeCluster
from serfd.sim.record import CheckFailed


def test_nodes_that_share_entries_agree_without_having_sent_a_packet() -> None:
    cluster = LargeCluster(12, 1, experiments.config(), changing={"n2"})
    assert cluster.packets == 0
    assert cluster.all_list_all()
    assert {(one.node.member_count, len(one.machine.table)) for one in cluster.running} == {
        (12, 12)
    }


def test_a_rumour_about_a_shared_member_is_an_error() -> None:
    cluster = LargeCluster(12, 1, experiments.config(), changing=())
    cluster.update_tags("n3", {"role": "db"})
    with pytest.raises(CheckFailed, match="n3, which is shared"):
        cluster.pass_time(1)


@pytest.mark.slow
def test_each_node_learns_of_an_event_a_join_and_a_death_once() -> None:
    event, join, death, *_ = experiments.convergence(20, 1)
    assert [len(spread.times) for spread in (event, join, death)] == [20, 21, 20]
    assert event.until(100) < 1000 < death.until(0)


@pytest.mark.slow
def test_lifeguard_keeps_blocked_nodes_from_having_healthy_ones_declared_failed() -> None:
    swim, lifeguard = (experiments.lifeguard(it, 2, 1, nodes=16) for it in ("SWIM", "Lifeguard"))
    assert lifeguard.healthy < swim.healthy / 5
