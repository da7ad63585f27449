"""Partitions that outlast the memory of failed members, and nodes that are left alone."""

import pytest
from msgspec.structs import replace

from serfd.config.durations import Seconds
from serfd.events import Status
from serfd.protocol.serf.search import LOST_INTERVAL
from serfd.sim.cluster import Cluster
from tests.sim.clusters import agreed, make, plain, seeds

FORGETFUL = replace(plain(), reconnect_timeout=Seconds(60.0))


def isolated(cluster: Cluster) -> set[str]:
    return {
        process.key for process in cluster.running if process.node.stats()["isolated"] == "true"
    }


def both_have_forgotten(cluster: Cluster, island: set[str]) -> bool:
    """Whether neither side lists any node of the other."""
    rest = set(cluster.processes) - island
    return all(
        cluster.statuses(one, seen_by=there) == {Status.NONE}
        for here, there in ((island, rest), (rest, island))
        for one in here
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(0, 1, 2))
@pytest.mark.parametrize("island", [1, 2, 5])
def test_a_partition_longer_than_the_memory_of_failed_members_heals_by_itself(
    island: int, seed: int
) -> None:
    cluster = Cluster(10, seed, config=FORGETFUL)
    here = {f"n{number}" for number in range(island)}
    with cluster.partition(here):
        cluster.run_until(lambda: both_have_forgotten(cluster, here), 300, every=1.0)
    # Each node draws at every reconnect interval whether to try one, so one soon does.
    cluster.run_until(cluster.all_list_all, 4 * cluster.config.reconnect_interval, every=0.5)
    agreed(cluster, limit=1.0)


def test_two_nodes_that_lost_each_other_meet_after_the_next_reconnect_interval() -> None:
    cluster = Cluster(2, 1, config=FORGETFUL)
    with cluster.partition({"n0"}):
        cluster.run_until(lambda: both_have_forgotten(cluster, {"n0"}), 300, every=1.0)
        assert isolated(cluster) == {"n0", "n1"}
    cluster.run_until(cluster.all_list_all, cluster.config.reconnect_interval + 1.0)
    assert isolated(cluster) == set()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2))
@pytest.mark.parametrize(("island", "seconds"), [(2, 25), (4, 70), (3, 200)])
def test_the_sides_of_a_split_meet_within_ten_seconds(island: int, seconds: int, seed: int) -> None:
    rarely = replace(FORGETFUL, reconnect_interval=Seconds(3600.0))
    cluster = Cluster(8, seed, config=rarely)
    with cluster.partition({f"n{number}" for number in range(island)}):
        cluster.run(seconds)
    cluster.run_until(cluster.all_list_all, 10)


def test_only_a_node_that_is_alone_is_isolated() -> None:
    cluster = Cluster(4, 1, config=plain())
    assert isolated(cluster) == set()
    with cluster.partition({"n0"}):
        cluster.run(seconds=60)
        assert isolated(cluster) == {"n0"}
    agreed(cluster, limit=3 * cluster.config.reconnect_interval)
    assert isolated(cluster) == set()


@pytest.mark.slow
def test_a_node_that_never_returns_is_tried_rarely() -> None:
    cluster = Cluster(3, 1, config=FORGETFUL)
    cluster.kill("n2")
    cluster.run(seconds=200)
    before = dict(cluster.refusals)
    cluster.run(seconds=20 * LOST_INTERVAL)
    tries = {key: count - before[key] for key, count in cluster.refusals.items()}
    assert 20 <= sum(tries.values()) <= 60
    assert all(tries[key] > 0 for key in ("n0", "n1"))
    assert cluster.statuses("n2") == {Status.NONE}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
def test_after_a_partition_all_agree_on_members_that_left_or_failed_during_it(seed: int) -> None:
    cluster = make(8, seed)
    with cluster.lossy(0.1), cluster.partition({"n0", "n1", "n2", "n3"}):
        cluster.leave("n3")  # the other side sees it as failed
        cluster.run(seconds=20)
        cluster.kill("n7")
        cluster.run(seconds=20)
    cluster.run(seconds=90)
    for name, status in (("n3", Status.LEFT), ("n7", Status.FAILED)):
        assert cluster.statuses(name) == {status}
