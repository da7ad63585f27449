"""The plugin `vip` in real daemons on hosts of their own; the kernels say who has the address."""

import signal
import socket

import pytest

from tests.end_to_end.hosts import Host, Watch, switch
from tests.end_to_end.processes import (
    until,
    until_is,
)  # fmt: skip
from tests.end_to_end.vip_nodes import ADDRESS, ADDRESS_6, holders, nodes, start
from tests.interop.dns_server import running
from tests.programs import require

pytestmark = [pytest.mark.daemon, pytest.mark.long]
__all__ = ["nodes", "switch"]


def contact(address: str) -> None:
    """Send something to an address, so that this host's neighbour table has it."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as out:
        out.sendto(b"", (address, 9))


@pytest.mark.parametrize(
    ("number", "address"),
    [(signal.SIGKILL, ADDRESS), (signal.SIGKILL, ADDRESS_6), (signal.SIGSTOP, ADDRESS)],
)
def test_a_node_that_dies_or_hangs_loses_the_address_before_another_takes_it(
    nodes, number, address
):
    start(nodes, address)
    first, *others = nodes
    client = others[1].host
    client.call(contact, address)
    until("a neighbour knows the first", lambda: first.link() in client.ip(f"neigh show {address}"))
    with Watch([node.host for node in nodes], address) as watch:
        first.agent.signal(number)
        until("nobody has the address", lambda: not holders(nodes, address))
        (heir,) = until("another node has it", lambda: holders(others, address))
        if heir == "lb2":
            link = others[0].link()
            until("a neighbour knows the heir", lambda: link in client.ip(f"neigh show {address}"))
        if number == signal.SIGSTOP:
            first.agent.signal(signal.SIGCONT)
            until_is("who has the address", lambda: holders(nodes, address), ["lb1"])
    print(watch.seen)
    assert watch.most == 1


def test_a_node_that_leaves_releases_the_address_first(nodes, tmp_path):
    log = tmp_path / "programs"
    start(nodes, gained=f"echo gained >> {log}", lost=f"echo lost >> {log}")
    until("the first `gained` has ended", lambda: "programs: taken" in nodes[0].agent.log())
    log.write_text("")
    with Watch([node.host for node in nodes], ADDRESS) as watch:
        nodes[0].agent.signal(signal.SIGINT)
        assert nodes[0].agent.exit_code() == 0
        until("another node has it", lambda: holders(nodes))
    print(watch.seen)
    assert watch.most == 1
    until_is("what ran", lambda: log.read_text().split(), ["lost", "gained"])


def test_a_node_that_loses_its_tag_releases_the_address(nodes):
    start(nodes, tags={"health": "(|passing)"})
    with Watch([node.host for node in nodes], ADDRESS) as watch:
        with nodes[0].agent.client() as client:
            client.call("tags", {"Tags": {"health": "maint"}})
        until("another node has it", lambda: holders(nodes[1:]))
    print(watch.seen)
    assert watch.most == 1


@pytest.mark.parametrize(("quorum", "is_link_down"), [(0, False), (2, False), (0, True)])
def test_in_a_partition_the_smaller_part_has_the_address_only_without_a_quorum(
    nodes, switch, quorum, is_link_down
):
    start(nodes, quorum=quorum)
    if is_link_down:
        nodes[0].host.ip("link set eth0 down")
    else:
        switch.part(1)
    until("the larger part has it", lambda: holders(nodes[1:]))
    until_is("whether the smaller part has it", nodes[0].has, not (quorum or is_link_down))
    client, link = nodes[2].host, nodes[0].link()
    client.call(contact, ADDRESS)
    nodes[0].host.ip("link set eth0 up")
    switch.heal(1)
    until_is("who has the address", lambda: holders(nodes), ["lb1"])
    client.call(contact, ADDRESS)
    until("a neighbour knows the first", lambda: link in client.ip(f"neigh show {ADDRESS}"))


def test_an_address_that_another_machine_has_is_not_taken(nodes):
    first, _, other = nodes
    other.host.ip(f"addr add {ADDRESS}/24 dev eth0")
    first.configure()
    first.start()
    first.agent.wait_for_log(f"cannot be taken: {other.link()} on eth0 answers for it")
    assert not first.has()
    other.host.ip(f"addr del {ADDRESS}/24 dev eth0")
    until("the address is free", first.has)
    assert "valid_lft forever" not in first.host.ip(f"addr show to {ADDRESS}")
    assert "eth0:serfd" not in first.host.ip(f"addr show to {ADDRESS}")


@pytest.mark.parametrize("settings", [{}, {"label": True}], ids=["by default", "with a label"])
def test_dnsmasq_on_the_interface_answers_at_an_address_without_a_label(nodes, tmp_path, settings):
    def ask(server):
        dig = f"{require('dig')} +short +time=1 +tries=2 @{server} shop.test || true"
        return client.host.run("sh", "-c", dig)

    first, client, _ = nodes
    dnsmasq = [
        require("dnsmasq"), "--no-daemon", "--conf-file=/dev/null", "--no-resolv",
        "--interface=eth0", "--bind-dynamic", "--address=/shop.test/10.1.1.1",
    ]  # fmt: skip
    first.configure(**settings)
    first.start()
    until("it has the address", first.has)
    with running(tmp_path, *first.host.prefix, *dnsmasq):
        until_is("the answer at the host's own address", lambda: ask("10.9.0.1"), "10.1.1.1\n")
        assert (ask(ADDRESS) == "10.1.1.1\n") == (not settings)


def test_an_address_with_a_label_is_renewed_and_removed_like_any_other(nodes):
    first = nodes[0]
    first.configure(label=True)
    first.start()
    until("it has the address", first.has)
    assert "eth0:serfd" in first.host.ip("addr")
    first.host.ip(f"addr del {ADDRESS}/32 dev eth0")
    until("a renewal has brought it back", first.has)
    first.agent.signal(signal.SIGINT)
    assert first.agent.exit_code() == 0
    assert not first.has()


def add_link(host: Host) -> None:
    """Add an interface d0, with nobody at the other end."""
    host.ip("link add d0 type veth peer name d1")
    host.ip("link set d0 up")
    host.ip("link set d1 up")


def test_the_address_moves_away_from_a_link_without_a_carrier_and_back(nodes):
    first, second, _ = nodes
    for node in (first, second):
        add_link(node.host)
        node.configure(interface="d0", prefer=["lb1"], settle="0s")
        node.start()
    for state, expected in (("up", [True, False]), ("down", [False, True]), ("up", [True, False])):
        first.host.ip(f"link set d1 {state}")
        until_is("who has it", lambda: [ADDRESS in n.host.ip("addr") for n in nodes[:2]], expected)
    first.agent.wait_for_log("d0 is down or has no carrier")


def test_an_interface_that_disappears_and_a_reload_with_another_one(nodes):
    first = nodes[0]
    add_link(first.host)
    first.configure(interface="d0")
    first.start()
    until("d0 has the address", lambda: ADDRESS in first.host.ip("addr show d0"))
    first.host.ip("link del d0")
    first.agent.wait_for_log("cannot be taken: d0: ")
    add_link(first.host)
    until("d0 has the address again", lambda: ADDRESS in first.host.ip("addr show d0"))
    first.configure()
    first.agent.signal(signal.SIGHUP)
    until("eth0 has the address", first.has)
    assert ADDRESS not in first.host.ip("addr show d0")


def test_an_address_that_somebody_has_configured_stays_as_it_is(nodes):
    first = nodes[0]
    first.configure("10.9.0.1")
    first.start()
    first.agent.wait_for_log("cannot be taken: it is configured on eth0, but not by serfd")
    first.agent.signal(signal.SIGINT)
    assert first.agent.exit_code() == 0
    assert first.has("10.9.0.1")
