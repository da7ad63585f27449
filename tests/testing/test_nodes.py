"""Nodes by name, and what they see of each other."""

import pytest

from serfd.config.settings import Config
from serfd.events import Status
from serfd.sim.cluster import Cluster
from serfd.testing.nodes import Nodes


@pytest.fixture
def simulation() -> Cluster:
    return Cluster(4, 1, config=Config(enable_compression=False), first=1)


@pytest.fixture
def nodes(simulation: Cluster) -> Nodes:
    return Nodes(simulation)


def test_only_a_running_node_is_found_by_its_name(simulation: Cluster, nodes: Nodes) -> None:
    assert nodes.running("n2") is simulation.processes["n2"]
    simulation.kill("n2")
    with pytest.raises(ValueError, match="n2 is not running: restart it first"):
        nodes.running("n2")
    with pytest.raises(ValueError, match="no node 'n9', the nodes are n1, n2, n3, n4"):
        nodes.running("n9")


def test_the_sender_is_by_default_the_first_node_other_than_n1(
    simulation: Cluster, nodes: Nodes
) -> None:
    assert nodes.sender("").key == "n2"
    assert nodes.sender("n4").key == "n4"
    for name in ("n2", "n3", "n4"):
        simulation.kill(name)
    assert nodes.sender("").key == "n1"


def test_peers_are_the_nodes_that_messages_can_reach(simulation: Cluster, nodes: Nodes) -> None:
    n1 = simulation.processes["n1"]
    assert [peer.key for peer in nodes.peers(n1)] == ["n2", "n3", "n4"]
    with simulation.partition({"n1", "n3"}):
        assert [peer.key for peer in nodes.peers(n1)] == ["n3"]


@pytest.mark.slow
def test_nodes_have_parted_when_both_sides_see_the_others_failed(
    simulation: Cluster, nodes: Nodes
) -> None:
    island = {"n1", "n2"}
    n1 = simulation.processes["n1"]
    with simulation.partition(island):
        assert not nodes.parted(island)
        assert nodes.all_see(n1, Status.ALIVE)
        simulation.pass_time(simulation.convergence_bound)
        assert nodes.parted(island)
        assert nodes.met(n1)
    assert not nodes.met(n1)
