"""A node without a key, on a private address, refuses public senders that are no members."""

from ipaddress import ip_address

import pytest

from serfd.agent.problem_list import ProblemList
from serfd.config.settings import Config
from serfd.sim.cluster import Cluster

PUBLIC = "203.0.113.7"


@pytest.fixture
def network(monkeypatch):
    """Returns a cluster of n0 and n1, which have not met; n1's address is public."""

    def network(hub="10.0.0.1", **options):
        hosts = [hub, PUBLIC, "10.0.0.3"]
        monkeypatch.setattr(
            "serfd.sim.cluster.address_bytes", lambda number: ip_address(hosts[number]).packed
        )
        return Cluster(2, seed=1, joined=False, **options)

    return network


def alive(cluster, key="n0"):
    members = cluster.processes[key].node.members()
    return sorted(member.name for member in members if member.status.text == "alive")


def causes(cluster):
    problems = ProblemList(cluster.processes["n0"].node, 7946, lambda: 0).current(())
    return [problem.cause for problem in problems if problem.kind == "access"]


def test_a_stranger_is_refused_and_named_until_this_node_joins_it(network):
    cluster = network()
    cluster.join("n1", "n0")
    cluster.run(30)
    assert (alive(cluster), alive(cluster, "n1")) == (["n0"], ["n1"])
    assert causes(cluster) == [f"this node asks for no key, so it refuses public senders: {PUBLIC}"]
    cluster.join("n0", "n1")
    cluster.run(60)
    assert (alive(cluster), causes(cluster)) == (["n0", "n1"], [])


@pytest.mark.parametrize(
    "options",
    [
        {"hub": "203.0.113.1"},
        {"keys": [bytes(16)]},
        {"config": Config(cidrs_allowed=[])},
        {"config": Config(cidrs_allowed=["10.0.0.0/8", "203.0.113.0/24"])},
    ],
    ids=["public hub", "key", "empty list", "list"],
)
def test_a_public_sender_joins_where_that_is_intended(network, options):
    cluster = network(**options)
    cluster.join("n1", "n0")
    cluster.run(5)
    assert (alive(cluster), causes(cluster)) == (["n0", "n1"], [])


def test_a_key_that_is_not_yet_required_admits_no_stranger(network):
    first_round = Config(encrypt_verify_incoming=False, encrypt_verify_outgoing=False)
    cluster = network(keys=[bytes(16)], config=first_round)
    cluster.join("n1", "n0")
    cluster.run(5)
    assert alive(cluster) == ["n0"]


def test_a_public_member_returns_after_gossip_has_forgotten_it(network):
    cluster = network()
    cluster.join("n0", "n1")
    cluster.run(5)
    cluster.kill("n1")
    cluster.run(600)
    assert cluster.processes["n0"].node.memberlist.table.get("n1") is None
    cluster.restart("n1", rejoin=False)
    cluster.join("n1", "n0")
    cluster.run(0.5)
    assert (alive(cluster), causes(cluster)) == (["n0", "n1"], [])


def test_a_private_hub_that_has_restarted_admits_the_public_peers_of_its_snapshot(network):
    cluster = network(snapshots=True)
    cluster.join("n0", "n1")
    cluster.run(5)
    cluster.kill("n1")
    cluster.restart("n0", rejoin=False)
    cluster.run(20)
    assert not cluster.processes["n0"].node.memberlist.is_stranger(PUBLIC)
    assert cluster.processes["n0"].node.memberlist.is_stranger("203.0.113.8")


def test_the_pings_of_a_stranger_do_not_make_the_node_join_it(network):
    cluster = network()
    cluster.join("n0", "n1")
    cluster.run(5)
    cluster.restart("n0", rejoin=False)
    cluster.run(60)
    assert alive(cluster) == ["n0"]
    assert PUBLIC in causes(cluster)[0]
