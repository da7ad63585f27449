"""A trusted list of members never lacks healthy ones because this node lost its network."""

from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from serfd.events import Status, Trust
from tests.sim.clusters import make, seeds


def follow(cluster, key):
    """Return a list that gets the trust and the number of live members after every change."""
    node, seen = cluster.processes[key].node, []

    def look():
        node.take_changed(look)
        seen.append((node.trust, node.status_counts()[Status.ALIVE]))

    look()
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2))
@pytest.mark.parametrize(("size", "seconds"), [(2, 10), (3, 12), (6, 28), (6, 150), (12, 45)])
@pytest.mark.parametrize("fault", ["cut", "deaf", "mute"])
def test_a_node_that_loses_its_network_drains_nobody(seed, size, seconds, fault):
    cluster = make(size, seed)
    cluster.run(5)
    others = list(cluster.processes)[1:]
    seen = follow(cluster, "n0")
    with ExitStack() as stack:
        if fault != "deaf":
            stack.enter_context(cluster.cut(["n0"], others))
        if fault != "mute":
            stack.enter_context(cluster.cut(others, ["n0"]))
        cluster.run(seconds)
        assert seen[-1][0] is Trust.ISOLATED
    cluster.run_until(lambda: seen[-1][0] and cluster.all_list_all(), 4)
    cluster.run(30)
    assert {alive for trust, alive in seen if trust} == {size}
    for key in others:
        assert not [e for _, e in cluster.processes[key].events if fails_one_of(e, others)]


def fails_one_of(event, names):
    return event.name == "member-failed" and any(m.name in names for m in event.members)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2))
def test_a_mass_failure_takes_effect_on_nodes_that_still_reach_each_other(seed):
    cluster = make(20, seed)
    seen = follow(cluster, "n0")
    for key in list(cluster.processes)[2:]:
        cluster.kill(key)
    cluster.run_until(lambda: seen[-1][1] == 2, 200)
    assert all(trust for trust, _ in seen)


@pytest.mark.slow
def test_packet_loss_does_not_isolate_the_two_survivors_of_a_mass_failure():
    isolated = []
    for seed in range(1, 61):
        cluster = make(8, seed)
        seen = follow(cluster, "n0")
        cluster.network.loss = 0.2
        for key in list(cluster.processes)[2:]:
            cluster.kill(key)
        cluster.run(80)
        if not all(trust for trust, _ in seen):
            isolated.append(seed)
    assert isolated == []


def test_a_member_that_died_during_the_isolation_is_dropped_afterwards():
    cluster = make(4, 1)
    seen = follow(cluster, "n0")
    with cluster.partition(["n0"]):
        cluster.kill("n1")
        cluster.run(90)
    cluster.run(8)
    assert seen[-2:] == [(Trust.RECOVERING, 3), (Trust.TRUSTED, 3)]


@pytest.mark.slow
def test_the_last_node_is_trusted_again_when_the_others_are_forced_out():
    cluster = make(2, 1)
    seen = follow(cluster, "n0")
    cluster.kill("n1")
    cluster.run(10)
    cluster.force_leave("n0", "n1")
    cluster.run(1)
    assert seen == [(Trust.TRUSTED, 2), (Trust.ISOLATED, 1), (Trust.TRUSTED, 1)]


@pytest.mark.parametrize("snapshots", [False, True])
def test_a_restarted_node_waits_for_the_state_of_another(snapshots):
    cluster = make(4, 1, snapshots=snapshots)
    if not snapshots:
        cluster.config = replace(cluster.config, retry_join=["n0", "n1"])
    with cluster.partition(["n0"]):
        cluster.restart("n0", rejoin=False)
        seen = follow(cluster, "n0")
        cluster.join("n0", "n0", "n1")
        cluster.run(60)
    cluster.run_until(lambda: seen[-1][0], 120)
    assert seen[0] == (Trust.JOINING, 1)
    assert {alive for trust, alive in seen if trust} == {4}


@pytest.mark.parametrize("seed", seeds(*range(6)))
@pytest.mark.parametrize("snapshots", [False, True])
def test_nodes_that_restart_together_do_not_take_each_other_for_the_cluster(snapshots, seed):
    cluster = make(5, seed, snapshots=snapshots)
    cluster.config = replace(cluster.config, retry_join=["seeds"])
    followed = []
    for key in ("n0", "n1", "n2"):
        cluster.restart(key, rejoin=False)
        followed.append(follow(cluster, key))
        if not snapshots:
            cluster.join(key, "n0", "n1", "n2", "n3")
    cluster.run(0.1)
    assert [{alive for trust, alive in seen if trust} for seen in followed] == [{5}] * 3


def test_a_node_that_is_joined_by_a_newcomer_tries_its_snapshot_before_it_serves():
    cluster = make(3, 1, snapshots=True)
    with cluster.partition(["n0"]):
        cluster.restart("n0", rejoin=False)
        cluster.run(45)
    seen = follow(cluster, "n0")
    cluster.start("new")
    cluster.join("new", "n0")
    cluster.run(0.1)
    assert {alive for trust, alive in seen if trust} == {4}


@pytest.mark.parametrize("is_dead", [True, False])
def test_a_node_without_udp_checks_its_verdict_over_tcp_and_then_trusts_again(is_dead):
    cluster, others = make(4, 1), ["n0", "n2", "n3"]
    node = cluster.processes["n1"].node
    with (
        cluster.cut(others, ["n1"], packets_only=True),
        cluster.cut(["n1"], others, packets_only=True),
    ):
        with cluster.partition(["n2"]):
            cluster.run_until(lambda: cluster.statuses("n2", seen_by=["n1"]) == {Status.FAILED}, 60)
            assert not node.trust
        if is_dead:
            cluster.kill("n2")
        cluster.run_until(lambda: node.trust, 20)
        assert cluster.statuses("n2", seen_by=["n1"]) == {
            Status.FAILED if is_dead else Status.ALIVE
        }
