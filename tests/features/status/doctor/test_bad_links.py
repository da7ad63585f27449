"""Examinations over links that delay or lose packets, on virtual time."""

import math
from random import Random

import pytest

from serfd.features.status.doctor.doctor import ROUTINE_INTERVAL, TROUBLE_INTERVAL
from serfd.protocol.extensions.examiner import Examiner, Way
from tests.agent.network import Udp, Wire
from tests.features.status.doctor.faulty_network import blamed, network

__all__ = ["network"]

SEGMENT = 1448


class Link:
    """The whole network's delay and loss. TCP repeats lost packets with backoff."""

    def __init__(self, network, monkeypatch):
        self.round_trip = self.loss = 0.0
        self.copies = 1
        self.segment_max = SEGMENT
        """Longer segments never arrive."""
        self._network, self._rng = network, Random(1)
        connect = network._connect

        def send_packet(udp, data, to):
            for _ in range(0 if self._is_lost() else self.copies):
                network.callLater(self.round_trip / 2, udp._arrive, data, to[0])

        def shake_hands(host, factory):
            network.callLater(self._delay(1.0) + self._delay(1.0), connect, host, factory)

        def send_segments(wire, data):
            if min(len(data), SEGMENT) <= self.segment_max:
                timeout = 0.2 + 3 * self.round_trip
                delay = max(self._delay(timeout) for _ in range(0, len(data), SEGMENT))
                wire.free_at = network.seconds() + delay
                network.callLater(delay, wire._far.dataReceived, data)

        def close(wire, close=Wire.loseConnection):
            network.callLater(max(0, getattr(wire, "free_at", 0) - network.seconds()), close, wire)

        monkeypatch.setattr(Udp, "write", send_packet)
        monkeypatch.setattr(network, "_connect", shake_hands)
        monkeypatch.setattr(Wire, "write", send_segments)
        monkeypatch.setattr(Wire, "loseConnection", close)

    def _is_lost(self):
        return self._rng.random() < self.loss

    def _delay(self, timeout):
        delay = self.round_trip / 2
        while self._is_lost():
            delay, timeout = delay + timeout, 2 * timeout
        return delay


@pytest.fixture
def link(network, monkeypatch):
    """n1 and n2, whose gossip is too slow to find fault with any link. n2 has n1 as its seed."""
    gossip = {"probe_interval": "24h", "probe_timeout": "500ms", "tcp_timeout": "10s"}
    network.grow(1, gossip=gossip | {"push_pull_interval": "0s"})
    network.grow(1, gossip=gossip | {"push_pull_interval": "0s"}, retry_join=["10.0.0.1"])
    return Link(network, monkeypatch)


def examine(network):
    return network.examine(2, within=90)


def kinds(diagnosis):
    return [each.kind for each in diagnosis.findings]


@pytest.mark.parametrize(
    ("round_trip", "loss", "expected"),
    [
        (0.3, 0, []),
        (0.7, 0, ["delay"]),
        (2.0, 0, ["delay"]),
        pytest.param(0, 0.1, ["loss"], marks=pytest.mark.slow),
        pytest.param(0, 0.3, ["loss"], marks=pytest.mark.slow),
        pytest.param(0, 0.7, ["loss"], marks=pytest.mark.slow),
        pytest.param(2.0, 0.3, ["loss", "delay"], marks=pytest.mark.slow),
    ],
)
def test_loss_and_delay_are_named_and_nothing_else_is_blamed(
    network, link, round_trip, loss, expected
):
    link.round_trip, link.loss = round_trip, loss
    for _ in range(2 if loss else 1):
        found = examine(network)
        assert kinds(found) == expected
        assert {each.severity for each in found.findings} <= {"warning"}
        assert loss or found.untested == []
    assert network.agents[2].problems() == []


def test_the_finding_has_the_measured_values_even_if_acks_arrive_twice(network, link):
    link.round_trip, link.loss, link.copies = 0.08, 0.3, 2
    (found,) = examine(network).findings
    _, percent, rest = found.cause.replace(" %", ":").split(":")
    # A ping that arrives twice gets two acks, of which one is enough.
    assert int(percent) == pytest.approx(100 * (1 - 0.7 * (1 - 0.3**2)), abs=7)
    assert rest.endswith("a round trip takes 80 ms")


@pytest.mark.slow
def test_loss_is_blamed_on_the_member_whose_link_has_it(network):
    network.grow(3, gossip={"probe_interval": "24h"})
    rng = Random(1)
    network.loses = lambda source, to, size: 3 in (source, to) and rng.random() < 0.3
    assert blamed(network.examine(1).findings) == blamed(network.examine(3).findings)
    assert blamed(network.examine(1).findings) == {("loss", "n3")}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("round_trip", "loss"), [(2.0, 0), pytest.param(0, 0.3, marks=pytest.mark.slow)]
)
@pytest.mark.parametrize(
    ("fault", "kind", "cause"),
    [
        ("tcp in", "tcp", "TCP from n1 does not reach n2"),
        ("udp out", "udp", "UDP from n2 does not reach n1"),
        ("size", "mtu", "over 1252 bytes"),
        ("segments", "mtu", "large messages over TCP"),
    ],
)
def test_a_bad_link_hides_no_other_fault(network, link, round_trip, loss, fault, kind, cause):
    link.round_trip, link.loss = round_trip, loss
    if fault == "tcp in":
        network.closed.add("10.0.0.2")
    elif fault == "udp out":
        network.loses = lambda source, to, size: to == 1
    elif fault == "size":
        network.loses = lambda source, to, size: size > 1252
    else:
        link.segment_max = 1400
    (error,) = [each for each in examine(network).findings if each.severity == "error"]
    assert (error.kind, cause in error.cause) == (kind, True)


def test_a_node_finds_by_itself_that_large_messages_hang(network, link):
    link.segment_max = 1400
    network.doctors[2].start()
    network.run(30)
    (problem,) = network.agents[2].problems()
    assert (problem.kind, "lower gossip.packet_size_max to 1200" in problem.remedy) == ("mtu", True)


def test_a_firewall_that_this_nodes_own_packets_open_is_found(network, link):
    opened = []
    network.run(5)
    network.loses = lambda source, to, size: opened.append(1) if source == 2 else not opened
    assert [each.cause for each in examine(network).findings] == ["UDP from n1 does not reach n2"]


def test_a_member_and_a_seed_that_are_silent_take_five_seconds_at_most(network, link):
    network.closed.add("10.0.0.1")
    network.loses = lambda *_: True
    assert kinds(network.examine(2, within=5)) == ["unreachable", "unreachable"]


def test_routine_examinations_send_little_over_a_lossy_link(network, link):
    sent = []
    link.loss, network.loses = 0.3, lambda source, to, size: sent.append(size)
    network.doctors[2].start()
    network.run(ROUTINE_INTERVAL)
    assert 0 < len(sent) < 50


def test_over_a_long_link_a_large_test_that_passes_is_sent_once(network, link, monkeypatch):
    def noted(examiner, ping, listener, send=Examiner.send):
        if ping.size or ping.way is Way.TCP_LARGE:
            large.append(ping.way)
        send(examiner, ping, listener)

    large, link.round_trip = [], 0.4
    monkeypatch.setattr(Examiner, "send", noted)
    assert examine(network).findings == []
    assert large == [Way.UDP, Way.TCP_LARGE]


def test_a_known_size_is_confirmed_with_few_packets_until_it_changes(network, link):
    def causes_after_an_interval(size_max):
        sent.clear()
        network.loses = lambda source, to, size: sent.append(size) or size > size_max
        network.run(TROUBLE_INTERVAL + 10)
        return [each.cause[:26] for each in network.agents[2].problems()]

    sent = []
    network.doctors[2].start()
    assert causes_after_an_interval(1252) == ["packets of over 1252 bytes"]
    assert causes_after_an_interval(1252) == ["packets of over 1252 bytes"]
    assert 0 < sum(sent) < 15_000
    assert causes_after_an_interval(1100) == ["packets of over 1100 bytes"]
    assert causes_after_an_interval(1500) == []


def test_symptoms_without_a_finding_bring_ever_fewer_examinations(network, link):
    def examinations_with_symptoms(seconds):
        before = network.connected["10.0.0.2"]  # each brings one call back
        for _ in range(seconds // 10):
            network.agents[2].problem_list.symptoms.exchange_failed()
            network.run(10)
        return network.connected["10.0.0.2"] - before

    network.doctors[2].start()
    assert examinations_with_symptoms(600) == 5  # after 5 s, and then 30, 60, 120 and 240 s
    network.run(2 * ROUTINE_INTERVAL - 300)
    assert examinations_with_symptoms(60) == 2


@pytest.mark.slow
def test_the_loss_of_fragments_is_not_taken_for_a_small_mtu(network):
    network.grow(2, gossip={"probe_interval": "24h", "packet_size_max": 16_000})
    rng = Random(1)
    network.loses = lambda source, to, size: rng.random() > 0.7 ** math.ceil(size / 1480)
    found = examine(network)
    assert kinds(found) == ["loss"]
    assert found.untested == ["n1: packet size, since too many packets are lost"]
