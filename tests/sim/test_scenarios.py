"""The scenarios, with a few seeds; `python -m serfd.sim --scenario NAME --seeds 100` runs many."""

from statistics import median

import pytest

from serfd.sim.scenarios import leave, mass_join, mass_restart, one_way, survivor
from tests.sim.clusters import seeds

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", seeds(1, 2))
def test_thirty_nodes_that_restart_together_half_at_new_addresses_agree_in_fifteen_seconds(
    seed: int,
) -> None:
    figures = mass_restart(seed, nodes=30)
    assert figures.took <= 15.0
    assert figures.wrong == 0


@pytest.mark.parametrize("seed", seeds(1, 2))
def test_eighty_nodes_that_join_one_at_the_same_instant_all_list_all_in_two_seconds(
    seed: int,
) -> None:
    assert mass_join(seed).took <= 2.0


@pytest.mark.parametrize("deaf", [False, True], ids=["mute", "deaf"])
def test_a_node_with_a_one_way_network_suspects_no_other_when_it_is_back(*, deaf: bool) -> None:
    figures = one_way(2, nodes=40, times=4, deaf=deaf)
    assert figures.took <= 1.0
    assert figures.wrong == 0


def test_a_lone_survivor_sees_all_others_fail() -> None:
    # Its health score, the timeouts and the random order of its probes determine this time.
    assert median(survivor(seed).took for seed in range(1, 16)) <= 178.0


@pytest.mark.parametrize("seed", seeds(*range(1, 6)))
def test_a_leave_is_seen_by_all_of_ten_in_a_tenth_of_a_second_and_never_as_a_failure(
    seed: int,
) -> None:
    figures = leave(seed)
    assert figures.took <= 0.1
    assert figures.wrong == 0
