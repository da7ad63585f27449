"""Random faults, drawn from a seed: after all of them, the cluster agrees again."""

from random import Random
from typing import Any

import pytest

from serfd.events import Status
from serfd.sim.cluster import Cluster
from serfd.sim.faults import Fault, Kind
from serfd.sim.inflict import inflict
from serfd.sim.scenario import KEYS, fewest_faults, play
from serfd.sim.traffic import Traffic
from tests.sim.clusters import make

pytestmark = pytest.mark.slow  # together they take several seconds


def slow(*values: Any) -> Any:
    return pytest.param(*values, marks=pytest.mark.slow)


@pytest.mark.parametrize(
    ("seed", "nodes", "profile", "loss"),
    [
        (1, 10, "lan", 0.0),
        (1, 5, "lan", 0.05),
        (1, 10, "local", 0.0),
        *(slow(seed, 10, "lan", 0.0) for seed in range(2, 8)),
        *(slow(seed, 5, "lan", 0.05) for seed in range(2, 5)),
        *(slow(seed, 10, "local", 0.0) for seed in (2, 4, 5)),
        (3, 3, "lan", 0.0),
        (2, 2, "lan", 0.0),
        (2, 8, "wan", 0.0),
        (8, 6, "lan", 0.0),  # sealed
    ],
)
def test_after_random_faults_all_agree_again(
    seed: int, nodes: int, profile: str, loss: float
) -> None:
    outcome = play(seed, nodes=nodes, seconds=60.0, loss=loss, profile=profile)
    assert outcome.failure is None
    assert outcome.cluster.disagreement is None
    assert outcome.agreed_in <= outcome.agreed_bound


def test_a_failed_check_is_in_the_outcome_with_the_command_that_repeats_the_run() -> None:
    # Nodes that lose all packets never meet.
    outcome = play(1, nodes=3, seconds=10.0, loss=1.0, replay="python -m serfd.sim --seed 1")
    assert outcome.failure is not None
    assert "python -m serfd.sim --seed 1" in str(outcome.failure)


GONE = {Kind.CRASH: Status.FAILED, Kind.LEAVE: Status.LEFT}


@pytest.mark.parametrize("kind", Kind, ids=lambda kind: kind.name.lower())
def test_every_kind_of_fault_has_its_effect_and_ends(kind: Kind) -> None:
    cluster = Cluster(5, 1, keys=KEYS[:1])
    who = () if kind is Kind.LOSS else ("n2",)
    before = len(cluster.history)
    inflict(cluster, Fault(0.0, kind, who, lasts=12.0, much=0.3), Traffic(cluster, Random(1)))
    cluster.run(seconds=60)
    cluster.run(seconds=60)
    assert cluster.statuses("n2") == {GONE.get(kind, Status.ALIVE)}
    assert len(cluster.history) > before
    for process in cluster.running:
        assert (KEYS[0] in process.keyring.keys) == (kind is not Kind.NEW_KEY)
    assert cluster.disagreement is None


def test_a_fault_of_a_process_that_has_ended_is_left_out() -> None:
    cluster = make(3, 1)
    cluster.kill("n1")
    inflict(cluster, Fault(0.0, Kind.PAUSE, ("n1",), lasts=5.0), Traffic(cluster, Random(1)))
    assert not cluster.processes["n1"].is_paused


def test_a_run_may_be_shorter_than_the_time_without_faults_at_its_end() -> None:
    assert play(1, nodes=3, seconds=0.5).failure is None


@pytest.mark.parametrize("needed", [set(), {0}, {6}, {2, 3}, {0, 3, 6}, set(range(7))])
def test_a_failed_run_is_reduced_to_the_faults_that_it_needs(needed: set[int]) -> None:
    assert fewest_faults(7, lambda faults: needed <= set(faults)) == sorted(needed)


def test_a_run_can_have_only_some_of_its_faults() -> None:
    every = play(1, nodes=4, seconds=40.0).faults
    assert play(1, nodes=4, seconds=40.0, only=(0, 2)).faults == [every[0], every[2]]
