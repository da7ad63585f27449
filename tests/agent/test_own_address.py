"""Choosing and following this node's address: real sockets in a network of their own."""

from random import Random

import pytest
from twisted.internet.defer import Deferred

from serfd.agent.joining import ClusterJoin
from serfd.agent.local_node import LocalNode
from serfd.agent.own_address import CHECK_INTERVAL
from serfd.base.errors import ConfigError
from serfd.base.metrics import Metrics
from serfd.config.load import load
from serfd.events import Status
from tests.own_network import HOST, INTERFACE, ip, own_network
from tests.reactors import hand_turned

__all__ = ["hand_turned", "own_network"]


@pytest.fixture
def start(own_network, hand_turned):
    nodes = []

    def start(*, as_serf=False, **settings):
        config = load([], flags={"node_name": f"n{len(nodes)}", **settings})
        node = LocalNode(config, hand_turned, Metrics(), stop=pytest.fail, as_serf=as_serf)
        nodes.append(node)
        node.start()
        return node

    ip("addr add 192.168.0.1/25 dev v1")
    ip(f"addr add fd00::7/64 dev {INTERFACE} nodad")
    yield start
    for node in nodes:
        node.stop()
    hand_turned.turn()


@pytest.fixture
def wait(hand_turned):
    def wait(seconds):
        for _ in range(int(seconds * 50) + 1):
            hand_turned.now += 0.02
            hand_turned.turn()

    return wait


@pytest.mark.parametrize(
    ("settings", "bound", "advertised"),
    [
        ({"bind": "192.168.0.0/16:8000"}, "192.168.0.1:8000", "192.168.0.1:8000"),
        ({"bind": "[fd00::/8]:8000"}, "[fd00::7]:8000", "[fd00::7]:8000"),
        ({"bind": "0.0.0.0/0"}, f"{HOST}:7946", f"{HOST}:7946"),
        ({"bind": ":8000", "advertise": "192.168.0.0/16"}, "0.0.0.0:8000", "192.168.0.1:8000"),
        ({"advertise": "0.0.0.0:9000"}, "0.0.0.0:7946", f"{HOST}:9000"),
        ({"advertise": "::ffff:0.0.0.0"}, "0.0.0.0:7946", f"{HOST}:7946"),
        ({"bind": "192.168.0.1", "advertise": "[::]"}, "192.168.0.1:7946", "192.168.0.1:7946"),
    ],
)
def test_the_chosen_addresses(start, settings, bound, advertised):
    node = start(**settings)
    assert (str(node.bound), node.agent.member("n0").address) == (bound, advertised)


@pytest.mark.parametrize(
    ("advertise", "as_serf", "port", "warns"),
    [(HOST, False, 8000, False), (f"{HOST}:7946", False, 7946, False), (HOST, True, 7946, True)],
)
def test_the_bound_port_is_announced_unless_serf_would_announce_its_own(
    start, caplog, advertise, as_serf, port, warns
):
    node = start(bind=":8000", advertise=advertise, as_serf=as_serf)
    assert node.agent.member("n0").address == f"{HOST}:{port}"
    assert ("advertise has no port" in caplog.text) == warns


@pytest.mark.parametrize(
    ("advertise", "cause"),
    [
        ("10.8.0.0/24", f"it has .*{HOST}"),
        (f"{HOST}/24", "or the network 10.9.0.0/24"),
        (f"[fe80::1%{INTERFACE}]", "zone"),
        ("7946", "is a number"),
        ("224.0.0.1", "single host"),
    ],
)
def test_an_address_that_cannot_be_used_as_typed(start, advertise, cause):
    with pytest.raises(ConfigError, match=cause):
        start(advertise=advertise)


@pytest.mark.parametrize("gap", [0, 20])
@pytest.mark.parametrize(
    "settings", [{}, {"bind": "10.0.0.0/8"}, {"interface": INTERFACE}], ids=str
)
def test_the_cluster_follows_a_chosen_address(start, wait, caplog, settings, gap):
    node, other = start(**settings), start(bind="192.168.0.1:8000")
    node.agent.join_addresses([other.bound])
    wait(5)
    ip(f"addr del {HOST}/24 dev {INTERFACE}")
    wait(gap)
    assert (HOST in address_problem(node)) == bool(gap)
    assert node.agent.member("n0").ip == HOST
    ip(f"addr add 10.9.0.77/24 dev {INTERFACE}")
    wait(40 if gap else 10)
    for agent in (node.agent, other.agent):
        seen = {each.ip: each.status for each in agent.members()}
        assert seen == {"10.9.0.77": Status.ALIVE, "192.168.0.1": Status.ALIVE}
    assert not address_problem(node)
    assert "conflict" not in caplog.text


def address_problem(node):
    return "".join(each.cause for each in node.agent.problems() if each.kind == "address")


def test_a_named_address_is_reported_while_it_is_gone(start, wait, caplog):
    node = start(bind=HOST)
    ip(f"addr del {HOST}/24 dev {INTERFACE}")
    ip(f"addr add 10.9.0.77/24 dev {INTERFACE}")
    wait(3 * CHECK_INTERVAL)
    assert caplog.text.count(address_problem(node)) == 1
    ip(f"addr add {HOST}/24 dev {INTERFACE}")
    wait(CHECK_INTERVAL)
    assert (address_problem(node), node.bound.host) == ("", HOST)


@pytest.mark.parametrize(("mdns", "members"), [({}, 2), ({"interface": "w0"}, 1)])
def test_mdns_also_uses_the_systems_choice_unless_an_interface_is_named(
    start, wait, hand_turned, mdns, members
):
    ip("link add w0 type veth peer name w1")
    ip("link set w0 up")
    ip("addr add 10.8.0.1/24 dev w0")
    nodes = []
    for bind, own in (("10.8.0.1", mdns), (HOST, {})):
        settings = {"bind": bind, "discover": "web", "mdns": {"disable_ipv6": True, **own}}
        agent = start(**settings).agent
        joining = ClusterJoin(agent, load([], flags=settings), hand_turned, rng=Random(1))
        joining.listen()
        Deferred.fromCoroutine(joining.at_start())
        nodes.append(joining)
    wait(5)
    for joining in nodes:
        joining.stop()
    assert len(agent.members()) == members


def test_mdns_uses_the_bound_interface_and_the_current_address(start, wait, hand_turned):
    def discovering(bind):
        settings = {"bind": bind, "discover": "web", "mdns": {"disable_ipv6": True}}
        agent = start(**settings).agent
        joining = ClusterJoin(agent, load([], flags=settings), hand_turned, rng=Random(1))
        joining.listen()
        return agent, joining

    ip("route del 224.0.0.0/4")  # the system's choice would fail
    first, answering = discovering("10.0.0.0/8")
    ip(f"addr del {HOST}/24 dev {INTERFACE}")
    ip(f"addr add 10.9.0.77/24 dev {INTERFACE}")
    wait(CHECK_INTERVAL)
    _, asking = discovering("10.9.0.77:8000")
    Deferred.fromCoroutine(asking.at_start())
    wait(5)
    answering.stop()
    asking.stop()
    assert len(first.members()) == 2
