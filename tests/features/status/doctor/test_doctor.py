"""Examinations and the list of problems, on virtual time."""

from random import Random

import pytest
from twisted.internet.defer import Deferred

from serfd.base.errors import CommandError
from serfd.features.services.feature import ServicesFeature
from serfd.features.status.doctor.doctor import (
    ROUTINE_INTERVAL,
    RUNNING_MAX,
    SAMPLE,
    TROUBLE_INTERVAL,
    Doctor,
)
from serfd.protocol.effects import Address, Connect, SendPacket
from serfd.protocol.extensions.examiner import CALLS_BURST, Examiner
from serfd.protocol.wire.swim_messages import Ping, Suspect, encode
from serfd.system.telemetry.process_figures import measure_process
from tests.agent.network import PORT
from tests.features.status.doctor.faulty_network import announce, blamed, network
from tests.short_days import DAY, short_days

__all__ = ["network"]


@pytest.mark.parametrize(
    ("loses", "kind", "cause"),
    [
        (lambda source, to, size: to == 3, "udp", "from n1, n2 does not reach n3"),
        (lambda source, to, size: source == 3, "udp", "from n3 does not reach n1, n2"),
        (lambda source, to, size: to == 3 and size > 1399, "mtu", "over 1399 bytes"),
        (lambda source, to, size: source == 3 and size > 548, "mtu", "over 548 bytes"),
    ],
)
def test_a_fault_has_a_direction_and_a_node(network, loses, kind, cause):
    network.grow(3)
    network.loses = loses
    inside, outside = network.examine(3).findings, network.examine(1).findings
    assert blamed(inside) == blamed(outside) == {(kind, "n3")}
    assert cause in inside[0].cause
    assert network.agents[1].problems() == []


def test_of_two_members_both_are_named(network):
    network.grow(2)
    network.closed.add("10.0.0.2")
    (finding,) = network.examine(1).findings
    assert (finding.nodes, finding.severity) == (("n1", "n2"), "error")
    assert [each.severity for each in network.agents[1].problems()] == ["warning"]


def test_the_last_survivor_is_not_blamed_alone(network):
    network.grow(3)
    network.fail("10.0.0.2")
    network.fail("10.0.0.3")
    assert [it.nodes for it in network.examine(1).findings[:2]] == [("n1", "n2"), ("n1", "n3")]


def test_a_reaped_member_can_be_examined(network, monkeypatch):
    network.grow(3, **short_days(monkeypatch))
    network.fail("10.0.0.3")
    network.run(DAY + 60)
    agent = network.agents[1]
    assert agent.member("n3") is None
    diagnosis = network.examine(1, "n3")
    assert "n3" in diagnosis.tested
    assert "n3" in diagnosis.findings[0].nodes
    assert agent.problems() == []


def test_the_remedy_for_a_silent_member_names_advertise(network):
    network.grow(2)
    network.fail("10.0.0.2")
    assert "behind a NAT, set advertise" in network.examine(1).findings[0].remedy


def test_clocks_and_settings_are_compared(network):
    network.grow(2)
    network.grow(1, gossip={"push_pull_interval": "0s", "gossip_nodes": 7})
    agent = network.agents[3]
    agent.wall_clock = lambda: network.seconds() + 90
    clock, settings = found = network.examine(3).findings
    assert blamed(found) == {("clock", "n3"), ("settings", "n3")}
    assert "90 s ahead" in clock.cause
    assert settings.cause.endswith(": gossip_nodes 7 and 3")


@pytest.mark.parametrize("step", [-3600, 3600])
def test_clocks_that_are_corrected_during_a_test_are_not_reported(network, step):
    network.grow(2)
    offset = 0

    def read_clock_then_correct_all():
        nonlocal offset
        now, offset = network.seconds() + offset, step
        return now

    network.agents[1].wall_clock = read_clock_then_correct_all
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("time.time", lambda: network.seconds() + offset)
        assert network.examine(1).findings == []


def test_each_seed_is_tried(network):
    network.grow(2)
    network.grow(1, retry_join=["10.0.0.1", "10.0.0.9", "nowhere"])
    found = network.examine(3)
    assert blamed(found.findings) == {("unreachable", "10.0.0.9:7946"), ("seed", "n3")}
    assert found.tested == ["n1", "n2", "seed 10.0.0.1:7946", "seed 10.0.0.9:7946"]


@pytest.mark.slow
def test_slight_loss_is_no_fault(network):
    network.grow(6)
    rng = Random(1)
    network.loses = lambda *_: rng.random() < 0.05
    for _ in range(2):
        found = network.examine(1, "n6", within=15)
        assert (found.findings, found.untested, found.tested[SAMPLE - 1 :]) == ([], [], ["n6"])


@pytest.mark.slow
def test_routine_work_in_a_large_cluster_does_not_list_all_members(network, monkeypatch):
    monkeypatch.setattr("serfd.features.status.doctor.doctor.DRAWN", SAMPLE, raising=False)
    network.grow(SAMPLE + 1)
    network.grow(1, retry_join=["10.0.0.1"])
    agent, doctor, listings = network.agents[SAMPLE + 2], network.doctors[SAMPLE + 2], []
    monkeypatch.setattr(agent, "members", lambda: listings.append(1) or [])
    network.closed.add(f"10.0.0.{SAMPLE + 2}")
    _ = Deferred.fromCoroutine(doctor._join.in_background())
    doctor.start()
    network.run(70)
    assert listings == []
    assert blamed(agent.problems()) == {("tcp", agent.name)}


@pytest.mark.slow
def test_a_node_finds_a_silent_fault_by_itself_and_notices_its_end(network):
    network.grow(3)
    network.doctors[3].start()
    network.run(10)
    network.closed.add("10.0.0.3")
    network.run(ROUTINE_INTERVAL + 10)
    assert blamed(network.agents[3].problems()) == {("tcp", "n3")}
    measure_process(network.agents[3].metrics)
    assert network.agents[3].metrics.gauges["agent.problems"] == 1
    network.closed.clear()
    network.run(TROUBLE_INTERVAL + 10)
    assert network.agents[3].problems() == []


def test_a_doctor_that_has_stopped_examines_nothing(network):
    network.grow(3)
    network.doctors[3].start()
    network.run(10)
    network.doctors[3].stop()
    network.closed.add("10.0.0.3")
    network.run(ROUTINE_INTERVAL + 10)
    assert network.agents[3].problem_list.examined == []


def test_a_deaf_node_blames_itself_and_the_others_agree(network, caplog):
    network.grow(3)
    network.loses = lambda source, to, size: to == 3
    network.run(10)
    assert [blamed(it.problems()) for it in network.agents.values()] == [
        set(),
        set(),
        {("udp", "n3")},
    ]
    hints = [line.split() for line in caplog.messages if line.endswith("here")]
    assert {(it[1], it[-1]) for it in hints} == {("n1", "here"), ("n2", "here"), ("n3", "there")}


def test_repeated_suspicions_are_a_problem(network):
    network.grow(2)
    for incarnation in (10, 20, 30):
        assert network.agents[1].problems() == []
        rumour = encode(Suspect(incarnation, "n1", "n2"))
        network.drivers["10.0.0.1"].packet_received(rumour, Address("10.0.0.2", PORT))
        network.run(5)
    assert blamed(network.agents[1].problems()) == {("suspected", "n1")}


@pytest.mark.parametrize("stall", [0, 3])
def test_the_history_explains_a_failure(network, stall):
    network.grow(4)
    network.advance(stall)
    network.fail("10.0.0.4")
    network.run(20)
    _, failed, *_ = network.agents[1].history.read("n4", None, 10).result
    assert all(f"{verb} by n" in failed.text for verb in ("suspected", "confirmed", "declared"))
    assert ("stalled" in failed.text) == bool(stall)


@pytest.mark.parametrize(
    ("name", "host", "calls"), [("n2", 2, CALLS_BURST), ("n2", 9, 0), ("x", 2, 0)]
)
def test_only_a_members_address_is_called_back_and_not_often(network, name, host, calls):
    network.grow(2)
    node = network.agents[1]._node
    for seq in range(100):
        ping = Ping(seq, "n1", bytes([10, 0, 0, host]), PORT, name, exam=b"\x01")
        node.memberlist.examiner.stream_pinged(ping, Address("10.0.0.8", 1))
    sent = [each for each in node.take_effects() if isinstance(each, Connect | SendPacket)]
    assert [each.to for each in sent] == [("10.0.0.2", PORT)] * int(3 * calls)


def test_refusals_and_a_client_that_goes_away(network, caplog):
    network.grow(2)
    with pytest.raises(CommandError, match="nobody"):
        network.examine(1, "nobody")
    running = [network.doctors[1].examine("", print) for _ in range(RUNNING_MAX)]
    with pytest.raises(CommandError, match="running"):
        network.examine(1)
    network.run(0.15)
    for each in running:
        each.addErrback(lambda _: None).cancel()
    assert network.examine(1).findings == []
    assert "ERROR" not in caplog.text


def test_a_node_that_keeps_failing_is_told_to_raise_fail_after(network):
    def remedies():
        return [each.remedy for each in network.agents[3].problems() if each.kind == "fail_after"]

    network.grow(2, reconnect_timeout="1h")
    network.grow(1, reconnect_timeout="1h", fail_after="1s")
    network.run(5)
    assert remedies() == []
    for _ in range(3):
        network.loses = lambda source, to, size: 3 in (source, to)
        network.run(1.5)
        network.loses = lambda source, to, size: False
        network.run(5)
    assert ["raise fail_after" in each for each in remedies()] == [True]


def test_an_address_that_all_members_advertise_is_named(network):
    network.grow(1, reconnect_timeout="24h")
    announce(network, 1, "twin", "10.0.0.1")
    for _ in ("while it is alive", "when it has failed"):
        for found in (network.agents[1].problems(), network.examine(1).findings):
            assert "10.0.0.1:7946 leads to this node, but is advertised by twin" in found[0].cause
            assert "set advertise" in found[0].remedy
            assert {each.kind for each in found} <= {"address", "isolated"}
        network.run(30)


def test_beside_members_that_work_it_is_only_a_finding_about_that_member(network):
    network.grow(2, reconnect_timeout="24h")
    announce(network, 1, "former", "10.0.0.1")
    network.run(30)
    assert blamed(network.examine(1, "former").findings) == {("address", "former")}
    assert network.agents[1].problems() == []


def test_a_known_member_that_returns_with_an_unreachable_address_is_warned(network):
    network.grow(3, reconnect_timeout="24h")
    network.fail("10.0.0.3")
    network.run(30)
    agent, join = network.agent("n3", "10.0.0.3", advertise="10.0.0.103")
    network.doctors[3] = Doctor(
        agent, ServicesFeature.of(agent).registry, agent._config.gossip, join, Random(3)
    )
    agent.join(["10.0.0.1"])
    network.run(1)
    [found] = (it for it in network.examine(3, within=30).findings if it.kind == "address")
    assert (found.nodes, found.severity) == (("n3",), "warning")
    assert found.cause.startswith("n3 advertises 10.0.0.103:7946, but its connections come from")
    assert found.remedy.startswith("set advertise to 10.0.0.3:7946")
    assert "address" not in {each.kind for each in agent.problems()}


@pytest.mark.parametrize(("number", "is_busy"), [(1, False), (3, True)], ids=["NAT", "busy"])
def test_neither_nat_nor_busy_members_alone_blame_the_address(
    network, monkeypatch, number, is_busy
):
    network.grow(3)  # in this network, all connections seem to come from 10.0.0.3
    if is_busy:
        monkeypatch.setattr(Examiner, "_call_back", lambda *_: False)
    assert network.examine(number, within=30).findings == []
