"""The checks that the interpreter makes on each effect, and the snapshots of its nodes."""

import pytest

from serfd.events import Status
from serfd.sim.cluster import Cluster
from serfd.sim.record import CheckFailed
from tests.sim.clusters import agreed, make

KEY = bytes(range(32))


def test_an_encrypted_cluster_works_and_reveals_no_name() -> None:
    cluster = Cluster(6, 3, keys=[KEY], names="member-{}")
    cluster.update_tags("member-2", {"role": "database"})
    cluster.kill("member-4")
    cluster.run_until(
        lambda: cluster.statuses("member-4") == {Status.FAILED}, cluster.detection_bound
    )
    assert agreed(cluster, limit=5.0) == 0.0


def test_a_packet_that_reveals_a_name_ends_a_run_that_must_be_encrypted() -> None:
    cluster = Cluster(2, 3, names="member-{}")
    cluster.processes["member-0"].is_sealed = True
    with pytest.raises(CheckFailed, match="names 'member-0' though it must be encrypted") as failed:
        cluster.run(seconds=5)
    assert "Cluster(size=2, seed=3)" in str(failed.value)


def test_a_stream_that_is_not_encrypted_ends_a_run_that_must_be() -> None:
    cluster = make(2, 3, joined=False)
    cluster.processes["n0"].is_sealed = True
    cluster.join("n0", "n1")
    with pytest.raises(CheckFailed, match="a stream starts with a message of type"):
        cluster.run(seconds=0.5)


def test_a_result_for_a_command_that_was_not_issued_is_a_bug() -> None:
    cluster = make(2, 1)
    process = cluster.processes["n1"]
    process.node.update_tags(cluster.now, {"role": "db"})
    with pytest.raises(AssertionError, match="of n1 finished twice, or was not issued"):
        cluster.run(seconds=5)


@pytest.mark.slow
def test_a_restarted_process_rejoins_by_the_snapshot_of_its_place() -> None:
    cluster = make(3, 1, snapshots=True)
    cluster.kill("n1")
    cluster.restart("n1", rejoin=False)
    cluster.run_until(cluster.all_list_all, 10)
