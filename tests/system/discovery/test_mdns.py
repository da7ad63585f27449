"""Nodes that find each other, with real sockets in a network of their own."""

import logging
import select
import socket
from collections.abc import Callable, Iterator
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.names import dns

from serfd.base.errors import ConfigError
from serfd.protocol.effects import Address
from serfd.system.discovery.mdns import (
    ANSWERS_PER_SECOND_MAX,
    BATCH_WAIT,
    FOUND_MAX,
    PACKETS_PER_SECOND_MAX,
    POLL_INTERVAL,
    Mdns,
)
from serfd.system.discovery.messages import Service, decode, entries
from serfd.system.discovery.sockets import PORT, group_membership, open_listener
from tests.own_network import HOST, INTERFACE, add_interface, ip, own_network
from tests.reactors import LIMIT, HandTurned
from tests.system.discovery.dns_packets import QUESTION, answer_of, node_records

__all__ = ["own_network"]

GROUP = ("224.0.0.251", PORT)
MALFORMED = b"_serf\x09_serf_clu"


class Node:
    """A node that listens and asks, and what it has found."""

    def __init__(self, reactor: HandTurned, number: int, **settings: Any) -> None:
        self.address = Address(f"10.0.0.{number}", 7946)
        self.batches: list[list[str]] = []
        self.known: set[Address] = {self.address}
        settings.setdefault("families", [socket.AF_INET])
        settings.setdefault("interface", "")
        service = Service(
            "clu", node=f"n{number}", host="vm", addr=bytes((10, 0, 0, number)), port=7946
        )
        self.mdns = Mdns(
            reactor, service, known=lambda: self.known, found=self._found, rng=Random(number),
            **settings,
        )  # fmt: skip
        # The log has only some of the ignored packets.
        self.ignore = self.mdns._ignore = Mock(wraps=self.mdns._ignore)

    def _found(self, addresses: list[Address]) -> None:
        self.batches.append([str(address) for address in addresses])


class Network:
    """The network, its nodes, and a stranger that sends and receives packets by hand."""

    def __init__(self, reactor: HandTurned) -> None:
        self.reactor = reactor
        self.nodes: list[Node] = []
        self.polling: list[Node] = []
        self.sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.sender.bind((HOST, 0))
        self.sender.settimeout(LIMIT)
        index = socket.if_nametoindex(INTERFACE)
        self.listener = open_listener(socket.AF_INET, index)
        self.listener.setsockopt(*group_membership(socket.AF_INET, index))
        self.listener.settimeout(LIMIT)

    def node(self, number: int, **settings: Any) -> Node:
        """A new node that listens."""
        made = Node(self.reactor, number, **settings)
        self.nodes.append(made)
        made.mdns.listen()
        return made

    def run_until(self, condition: Callable[[], object]) -> None:
        """Turn the reactor until the condition holds; virtual time does not pass."""
        for _ in range(6000):
            if condition():
                return
            self.reactor.iterate(0.01)
        raise AssertionError("the condition never held")

    def advance(self, seconds: float) -> None:
        self.reactor.now += seconds
        self.reactor.turn()

    def poll(self, node: Node) -> Any:
        """Make the node ask, for the first time or again. Returns the question's source."""
        if node in self.polling:
            self.advance(POLL_INTERVAL)
        else:
            self.polling.append(node)
            node.mdns.poll()
        packet, source = self.listener.recvfrom(2000)
        assert packet[2:] == QUESTION[2:]
        return source

    def send(self, node: Node, to: Any, *packets: bytes) -> None:
        """Send the packets and a malformed one, and wait until the node has ignored the latter."""
        before = node.ignore.call_count
        for packet in (*packets, MALFORMED):
            self.sender.sendto(packet, to)
        self.run_until(lambda: node.ignore.call_count > before)

    def run_until_found(self, node: Node) -> None:
        """Let time pass until the node has reported addresses."""

        def found() -> bool:
            self.advance(BATCH_WAIT)
            return bool(node.batches)

        self.run_until(found)

    def answers(self, node: Node, questions: int) -> int:
        """Ask the same question several times. Returns the number of answers."""
        self.send(node, GROUP, *[QUESTION] * questions)
        count = 0
        while is_readable(self.sender):
            self.sender.recv(2000)
            count += 1
        return count

    def end(self) -> None:
        for node in self.nodes:
            node.mdns.stop()
        assert not [r for r in self.reactor.getReaders() if r is not self.reactor.waker]
        assert not self.reactor.getDelayedCalls()
        self.sender.close()
        self.listener.close()


@pytest.fixture
def network(own_network: None, hand_turned: HandTurned) -> Iterator[Network]:
    made = Network(hand_turned)
    yield made
    made.end()


def is_readable(opened: socket.socket) -> bool:
    return bool(select.select([opened], [], [], 0)[0])


BOTH_FAMILIES = [socket.AF_INET, socket.AF_INET6]


@pytest.mark.parametrize("interface", ["", INTERFACE])
@pytest.mark.parametrize(
    "families",
    [[socket.AF_INET], [socket.AF_INET6], BOTH_FAMILIES],
    ids=["IPv4", "IPv6", "both"],
)
def test_two_nodes_find_each_other_but_not_themselves(
    network: Network, families: list[socket.AddressFamily], interface: str
) -> None:
    one, two = (network.node(n, families=families, interface=interface) for n in (1, 2))
    for asker, other in ((one, two), (two, one)):
        asker.mdns.poll()
        network.run_until_found(asker)
        assert asker.batches == [[str(other.address)]]


def test_nodes_find_each_other_on_another_interface_than_the_systems_choice(
    network: Network,
) -> None:
    one, two = (network.node(n, interface="lo") for n in (1, 2))
    one.mdns.poll()
    network.run_until_found(one)
    assert one.batches == [[str(two.address)]]
    # They receive nothing from other interfaces, although another program on the host does.
    network.sender.sendto(QUESTION, GROUP)
    assert network.listener.recv(2000) == QUESTION
    loopback = socket.inet_aton("127.0.0.1")
    network.sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, loopback)
    network.send(one, GROUP)
    assert not is_readable(network.sender)


@pytest.mark.parametrize("theirs", ["lo", ""], ids=["its own", "the system's choice"])
def test_a_node_may_use_the_systems_choice_besides_its_own_interface(network, theirs) -> None:
    one = network.node(1, interface="lo", also_default=True)
    two = network.node(2, interface=theirs)
    for asker, other in ((one, two), (two, one)):
        asker.mdns.poll()
        network.run_until_found(asker)
        assert asker.batches == [[str(other.address)]]


def test_an_interface_that_is_also_the_systems_choice_is_used_once(network: Network) -> None:
    node = network.node(1, interface=INTERFACE, also_default=True)
    network.poll(node)
    assert not is_readable(network.listener)
    assert network.answers(node, 1) == 1


def test_an_answer_goes_from_the_port_of_mdns_to_the_asker(network: Network) -> None:
    node = network.node(1)
    network.sender.sendto(QUESTION, GROUP)
    network.run_until(lambda: is_readable(network.sender))
    packet, source = network.sender.recvfrom(2000)
    assert source == (HOST, PORT)
    assert entries(decode(packet), "clu") == [node.address]


def test_a_node_asks_immediately_and_then_every_minute_each_time_from_another_port(
    network: Network,
) -> None:
    node = network.node(1)
    sources = {network.poll(node)}
    network.advance(POLL_INTERVAL - 1)
    assert not is_readable(network.listener)
    network.advance(1)
    sources.add(network.listener.recvfrom(2000)[1])
    sources.add(network.poll(node))
    assert len(sources) == 3


def test_addresses_that_arrive_shortly_after_each_other_are_reported_together(
    network: Network,
) -> None:
    node = network.node(9)
    to = network.poll(node)
    network.send(node, to, answer_of(*node_records(1)))
    network.advance(0.08)
    network.send(node, to, answer_of(*node_records(2), *node_records(1)))
    network.advance(0.08)
    assert node.batches == []
    network.advance(0.03)
    assert node.batches == [["10.0.0.1:7946", "10.0.0.2:7946"]]


def test_an_address_is_reported_once_until_the_next_question_and_a_known_one_never(
    network: Network,
) -> None:
    node = network.node(9)
    both = answer_of(*node_records(1), *node_records(2))
    node.known.add(Address("10.0.0.2", 7946))
    to = network.poll(node)
    for _ in range(2):
        network.send(node, to, both)
        network.advance(0.2)
    assert node.batches == [["10.0.0.1:7946"]]
    # If the address could not be joined, it is not known, and so it is reported again.
    network.send(node, network.poll(node), both)
    network.advance(0.2)
    assert node.batches == [["10.0.0.1:7946"]] * 2
    node.known.add(Address("10.0.0.1", 7946))
    network.send(node, network.poll(node), both)
    network.advance(0.2)
    assert node.batches == [["10.0.0.1:7946"]] * 2


def test_answers_to_the_group_are_read_too(network: Network) -> None:
    node = network.node(9)
    network.send(node, GROUP, answer_of(*node_records(1)))
    network.advance(0.2)
    assert node.batches == [["10.0.0.1:7946"]]


def test_a_limited_number_of_addresses_is_reported_until_the_next_question(
    network: Network,
) -> None:
    node = network.node(9)
    packets = []
    for start in range(0, 50, 10):
        parts = [node_records(number, "10.0.1.{}") for number in range(start, start + 10)]
        packets.append(answer_of(*(record for part in parts for record in part)))
    network.send(node, network.poll(node), *packets)
    network.advance(0.2)
    assert [len(batch) for batch in node.batches] == [FOUND_MAX]
    node.known |= {Address(f"10.0.1.{n}", 7946) for n in range(FOUND_MAX)}
    network.send(node, network.poll(node), *packets)
    network.advance(0.2)
    assert [len(batch) for batch in node.batches] == [FOUND_MAX, 50 - FOUND_MAX]


def test_a_limited_number_of_questions_is_answered_in_a_second(network: Network) -> None:
    node = network.node(1)
    most = ANSWERS_PER_SECOND_MAX
    # Together they are fewer than the packets that may be read.
    assert network.answers(node, most + 10) == most
    network.advance(1)
    assert network.answers(node, most - 1) == most - 1


def test_a_limited_number_of_packets_is_read_in_a_second(network: Network) -> None:
    node = network.node(9)
    network.send(node, GROUP, *[answer_of(*node_records(1)[:2])] * PACKETS_PER_SECOND_MAX)
    assert node.ignore.call_count == 1  # the malformed one
    network.send(node, GROUP, answer_of(*node_records(2)))
    network.advance(0.2)
    assert node.batches == []
    network.advance(1)
    network.send(node, GROUP, answer_of(*node_records(3)))
    network.advance(0.2)
    assert node.batches == [["10.0.0.3:7946"]]


def test_packets_about_other_services_do_not_count(
    network: Network, caplog: pytest.LogCaptureFixture
) -> None:
    node = network.node(1)
    other = dns.Message(id=1)
    other.addQuery(b"_ipp._tcp.local", dns.PTR)
    with caplog.at_level(logging.DEBUG):
        others = [other.toStr(), bytes(60)] * (PACKETS_PER_SECOND_MAX // 2 + 5)
        network.send(node, GROUP, *others)
    assert node.ignore.call_count == 1
    [line] = caplog.messages
    assert line.startswith(f"Ignoring a packet from {HOST}: ")
    assert line.endswith(" questions and records, at most 64 expected")


def test_ignored_packets_are_logged_once_a_second(
    network: Network, caplog: pytest.LogCaptureFixture
) -> None:
    node = network.node(1)
    with caplog.at_level(logging.DEBUG):
        for _ in range(3):
            network.send(node, GROUP)
        assert len(caplog.messages) == 1
        network.advance(1)
        network.send(node, GROUP)
    assert len(caplog.messages) == 2
    assert caplog.messages[1].endswith(" (2 more suppressed)")


@pytest.mark.parametrize(("place", "value"), [(2, 0x08), (3, 0x05)], ids=["opcode", "rcode"])
def test_a_packet_with_another_opcode_or_an_error_gets_no_answer(
    network: Network, place: int, value: int
) -> None:
    node = network.node(1)
    packet = bytearray(QUESTION)
    packet[place] = value
    network.send(node, GROUP, bytes(packet))
    assert not is_readable(network.sender)


def test_a_question_that_arrives_where_answers_are_expected_gets_no_answer(
    network: Network,
) -> None:
    node = network.node(1)
    network.send(node, network.poll(node), QUESTION)
    assert not is_readable(network.sender)


def test_a_port_that_another_program_does_not_share_is_named_in_the_error(
    network: Network,
) -> None:
    network.listener.close()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as selfish:
        selfish.bind(("", PORT))
        with pytest.raises(ConfigError) as failed:
            network.node(1)
    assert str(failed.value) == (
        "cannot listen on 224.0.0.251 port 5353 (UDP, discover): another program has it and does "
        "not share it"
    )


def test_without_a_network_a_node_waits_for_one_and_logs_it_once(
    network: Network, caplog: pytest.LogCaptureFixture
) -> None:
    ip(f"link del {INTERFACE}")
    node = network.node(1, families=BOTH_FAMILIES)
    node.mdns.poll()
    network.advance(POLL_INTERVAL)
    [line] = caplog.messages
    assert line.startswith("Failed to poll for new hosts: 224.0.0.251: No such device; ff02::fb: ")
    add_interface()
    network.advance(POLL_INTERVAL)
    assert network.answers(node, 1) == 1
    assert len(caplog.messages) == 1


def test_an_interface_may_be_removed_and_come_back(network: Network) -> None:
    node = network.node(1, interface=INTERFACE, families=BOTH_FAMILIES)
    node.mdns.poll()
    assert network.answers(node, 1) == 1
    ip(f"link del {INTERFACE}")
    network.advance(POLL_INTERVAL)
    add_interface()
    network.advance(POLL_INTERVAL)
    assert network.answers(node, 1) == 1
    other = network.node(2, interface=INTERFACE, families=[socket.AF_INET6])
    other.mdns.poll()
    network.run_until_found(other)
    assert other.batches == [[str(node.address)]]


def test_without_ipv6_nodes_find_each_other_over_ipv4(
    network: Network, caplog: pytest.LogCaptureFixture
) -> None:
    ip(f"-6 addr flush dev {INTERFACE}")
    ip("-6 addr flush dev lo")
    one, two = (network.node(n, families=BOTH_FAMILIES) for n in (1, 2))
    one.mdns.poll()
    network.run_until_found(one)
    assert one.batches == [[str(two.address)]]
    assert caplog.messages == []
