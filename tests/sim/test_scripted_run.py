"""The script passes in a healthy cluster, and an exercise fails if a node sees something else."""

import pytest

from serfd.sim.cluster import Cluster
from serfd.sim.record import CheckFailed
from serfd.sim.scenarios import few_confirmations, scripted_run
from serfd.sim.scripted_run import SCRIPT_CONFIG, SCRIPT_NODES, ScriptedRun


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2], ids=["plain", "encrypted"])
def test_a_healthy_cluster_passes_the_scripted_run(seed: int) -> None:
    assert scripted_run(seed).wrong == 0


def test_two_of_four_members_get_more_time_to_refute() -> None:
    few_confirmations(1)


@pytest.mark.slow
def test_a_scripted_run_notices_a_node_that_hears_nothing() -> None:
    cluster = Cluster(SCRIPT_NODES, 1, config=SCRIPT_CONFIG, snapshots=True)
    others = [key for key in cluster.processes if key != "n3"]
    with cluster.cut(others, ["n3"]), pytest.raises(CheckFailed, match="the first event reaches"):
        ScriptedRun(cluster, 1).user_events()


def test_a_scripted_run_notices_a_node_that_answers_for_itself() -> None:
    cluster = Cluster(SCRIPT_NODES, 1, config=SCRIPT_CONFIG, snapshots=True)
    process = cluster.processes["n3"]
    process.listeners.append(lambda event: cluster.respond("n3", event, b"mine"))  # type: ignore[arg-type]
    with pytest.raises(CheckFailed, match="query 1 to 12 members got the answers"):
        ScriptedRun(cluster, 1).queries()
