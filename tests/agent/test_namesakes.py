"""Hosts that were cloned with one name, and have nobody to vote on it."""

import pytest

from serfd.protocol.gossip.conflicts import NAMESAKE_INTERVAL, NAMESAKE_PINGS
from tests.agent.network import Network

SILENCE = (NAMESAKE_PINGS + 1) * NAMESAKE_INTERVAL


@pytest.fixture
def network():
    return Network()


def start(network, name, number, seed=None, **settings):
    agent, _ = network.agent(name, f"10.0.0.{number}", **settings)
    if seed:
        agent.join([f"10.0.0.{seed}"])
    network.run(0.1)
    return agent


def problems(agent):
    return [(it.kind, it.subject, it.severity) for it in agent.problem_list.current(())]


def problems_during(network, agent, seconds):
    """Return each list of problems that the agent has in that time."""
    seen = set()
    for _ in range(int(seconds * 2)):
        seen.add(tuple(problems(agent)))
        network.run(0.5)
    return [list(each) for each in seen]


ERROR = [("join", "name", "error")]


@pytest.mark.parametrize("disable_name_resolution", [False, True])
def test_two_lone_namesakes_each_list_an_error_while_the_other_answers(
    network, disable_name_resolution
):
    first = start(network, "clone", 1, disable_name_resolution=disable_name_resolution)
    second = start(network, "clone", 2, seed=1, disable_name_resolution=disable_name_resolution)
    assert problems_during(network, second, 5 * SILENCE) == [ERROR]
    for agent, other in (first, "10.0.0.2:7946"), (second, "10.0.0.1:7946"):
        [problem] = agent.problem_list.current(())
        assert other in problem.cause
        assert "node_name" in problem.remedy


def test_a_few_lost_pings_do_not_end_the_error(network):
    start(network, "clone", 1)
    second = start(network, "clone", 2, seed=1)
    for _ in range(3):
        unplugged = network.drivers.pop("10.0.0.1")
        assert problems_during(network, second, SILENCE - 2 * NAMESAKE_INTERVAL) == [ERROR]
        network.drivers["10.0.0.1"] = unplugged
        assert problems_during(network, second, NAMESAKE_INTERVAL) == [ERROR]


@pytest.mark.parametrize("heir_of_address", [None, "other"])
def test_a_container_is_healthy_soon_after_the_one_that_it_replaces_has_gone(
    network, heir_of_address
):
    start(network, "web", 1)
    successor = start(network, "web", 2, seed=1)
    assert problems(successor) == ERROR
    network.fail("10.0.0.1")
    if heir_of_address:
        start(network, heir_of_address, 1)
    network.run(SILENCE)
    assert problems_during(network, successor, SILENCE) == [[]]


def test_the_error_ends_for_good_when_another_member_joins(network):
    first = start(network, "clone", 1)
    start(network, "clone", 2, seed=1)
    assert problems(first) == ERROR
    third = start(network, "n3", 3, seed=1)
    assert problems_during(network, first, SILENCE) == [[]]
    third.leave()
    network.run(SILENCE)
    assert problems(first) == []


def test_the_holder_of_a_name_in_a_cluster_stays_healthy(network):
    holder = start(network, "n1", 1)
    start(network, "n2", 2, seed=1)
    start(network, "n1", 3, seed=1, disable_name_resolution=True)
    assert problems_during(network, holder, SILENCE) == [[]]
