"""Probing, answering pings, and pinging on behalf of others."""

from itertools import pairwise

import pytest

from serfd.protocol.effects import Address, SendPacket
from serfd.protocol.gossip import prober
from serfd.protocol.gossip.peer import State
from serfd.protocol.serf.coordinates import ORIGIN
from serfd.protocol.serf.coordinates import encode as encode_coordinate
from serfd.protocol.wire.envelope import Envelope, compressed
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.swim_messages import (
    Ack,
    Alive,
    IndirectPing,
    Message,
    Nack,
    Ping,
    Suspect,
    User,
    encode,
)
from tests.one_node import OneNode, health, state
from tests.protocol.gossip.messages import PING


def test_one_member_is_probed_every_interval_and_an_ack_ends_the_probe() -> None:
    one = OneNode("n2", "n3")
    one.run_until(20.0, answering=["n2", "n3"])
    pings = one.take(Ping)
    assert {to for to, _ in pings} == {"n2", "n3"}
    assert 12 <= len(pings) <= 20  # turns on this node itself and at the end of a round are skipped
    assert all((p.node, p.source_node, p.source_port) == (to, "n1", 7946) for to, p in pings)
    assert state(one, "n2") is state(one, "n3") is State.ALIVE
    assert health(one) == 0


def silent_probe(*others: str) -> tuple[OneNode, str, int]:
    """A node that has just pinged a silent member, the member, and the sequence number."""
    one = OneNode(*others)
    one.sent.clear()
    while not any(isinstance(m, Ping) for _, m in one.sent):
        one.run_until(one.now + 0.1)
    (target, ping), *_ = one.take(Ping)
    return one, target, ping.seq


def test_without_an_ack_others_are_asked_to_ping_and_tcp_is_tried() -> None:
    one, target, seq = silent_probe("n2", "n3", "n4", "n5", "n6")
    one.connects()
    one.run_until(one.now + 0.6)
    asked = one.take(IndirectPing)
    assert len(asked) == 3
    assert target not in {to for to, _ in asked}
    assert all((m.seq, m.node, m.nack) == (seq, target, True) for _, m in asked)
    (stream, to), *_ = one.connects()
    assert to == target
    # An ack ends the probe whatever its source.
    one.hear(Ack(seq), source="n3")
    one.run_until(one.now + 0.5)
    assert state(one, target) is State.ALIVE
    one.node.stream_closed(one.now, stream, "refused")


PLACE = encode_coordinate(ORIGIN._replace(height=0.01))


def probing(answer_after: float, payload: bytes) -> OneNode:
    """A node that has probed n2, which was answered after this time with this payload."""
    one = OneNode("n2", "n3", disable_coordinates=False)
    one.sent.clear()
    while not (pings := [ping for to, ping in one.take(Ping) if to == "n2"]):
        one.run_until(one.now + 0.1, answering=["n3"])
    one.run_until(one.now + answer_after)
    one.hear(Ack(pings[0].seq, payload), source="n2")
    return one


def test_a_direct_ack_teaches_the_coordinate_of_the_member() -> None:
    one = probing(0.1, PLACE)
    assert one.node.coordinate("n2") == ORIGIN._replace(height=0.01)


@pytest.mark.parametrize(("answer_after", "payload"), [(0.6, PLACE), (0.1, b""), (0.6, b"")])
def test_an_ack_that_may_be_relayed_or_has_no_payload_teaches_no_coordinate(
    answer_after: float, payload: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    one = probing(answer_after, payload)
    assert state(one, "n2") is State.ALIVE
    assert one.node.coordinate("n2") is None
    assert "coordinate" not in caplog.text


def test_a_probe_without_an_answer_makes_a_suspect_at_the_end_of_its_interval() -> None:
    one, target, _ = silent_probe("n2", "n3", "n4", "n5")
    started = one.now
    one.run_until(started + 0.85)
    assert state(one, target) is State.ALIVE
    one.run_until(started + 1.05)
    assert state(one, target) is State.SUSPECT
    assert any(m == Suspect(1, target, "n1") for _, m in one.take(Suspect))


@pytest.mark.parametrize(("nacks", "worse"), [(0, 3), (1, 2), (3, 0), (5, 0)])
def test_missing_nacks_make_the_health_worse(nacks: int, worse: int) -> None:
    one, target, seq = silent_probe("n2", "n3", "n4", "n5", "n6")
    one.run_until(one.now + 0.6)
    for _ in range(nacks):
        one.hear(Nack(seq))
    one.run_until(one.now + 0.5)
    assert state(one, target) is State.SUSPECT
    assert health(one) == worse


def test_without_relays_a_failed_probe_makes_the_health_worse_by_one() -> None:
    one, _, _ = silent_probe("n2")
    one.run_until(one.now + 1.05)
    assert health(one) == 1


def test_a_member_that_answers_only_over_tcp_is_not_suspected() -> None:
    one, target, seq = silent_probe("n2")
    one.run_until(one.now + 0.6)
    (stream, to), *_ = one.connects()
    assert to == target
    one.reply(stream, encode(Ack(seq)))
    one.run_until(one.now + 0.5)
    assert state(one, target) is State.ALIVE
    assert health(one) == 0


def test_an_answer_over_tcp_makes_the_health_better_by_one() -> None:
    one = OneNode("n2")
    for incarnation in (1, 2, 3):
        one.hear(Suspect(incarnation, "n1", "n9"))
    before = health(one)
    while not (connects := one.connects()):
        one.run_until(one.now + 0.1)
    ((stream, _),) = connects
    ((_, ping),) = [(to, ping) for to, ping in one.take(Ping) if to == "n2"]
    one.reply(stream, encode(Ack(ping.seq)))
    while health(one) == before:
        one.run_until(one.now + 0.1)
    assert health(one) == before - 1


@pytest.mark.parametrize("answer", [Ack(9999), Nack(1)])
def test_a_wrong_answer_over_tcp_does_not_count(answer: Ack | Nack) -> None:
    one, target, _ = silent_probe("n2")
    one.run_until(one.now + 0.6)
    (stream, _), *_ = one.connects()
    one.reply(stream, encode(answer))
    one.run_until(one.now + 0.5)
    assert state(one, target) is State.SUSPECT


def test_a_suspect_learns_of_the_suspicion_with_its_ping() -> None:
    one = OneNode("n2")
    one.hear(Suspect(1, "n2", "n9"))
    one.sent.clear()
    one.effects.clear()
    one.run_until(3.0)
    packets = [one.codec.open(e.data)[0] for e in one.take_effects(SendPacket)]
    (with_ping, *_) = [p for p in packets if any(isinstance(m, Ping) for m in p)]
    assert [type(m) for m in with_ping] == [Ping, Suspect]
    assert with_ping[1] == Suspect(1, "n2", "n1")


def test_turns_missed_during_a_long_probe_become_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("serfd.protocol.gossip.contact.CHECK_AFTER_INTERVALS", 100)
    one = OneNode("n2", "n3")
    for incarnation in (1, 2, 3):
        one.hear(Suspect(incarnation, "n1", "n9"))
    assert health(one) == 3  # so a probe takes four intervals
    one.run_until(1.0)
    first = len(one.take(Ping))
    one.run_until(4.4)
    assert first + len(one.take(Ping)) <= 1
    one.run_until(5.6)
    assert 1 <= len(one.take(Ping)) <= 2


@pytest.mark.parametrize(
    ("ping", "answered_to"),
    [
        (Ping(5, "n1"), "n2"),
        (Ping(5, ""), "n2"),
        (Ping(5, "other"), None),
        # To the address in the ping, if the member that the ping names lives there.
        (Ping(5, "n1", bytes((10, 0, 0, 9)), 7946, "n9"), "n9"),
        (Ping(5, "n1", bytes(10) + b"\xff\xff\x0a\0\0\x09", 7946, "n9"), "n9"),
        (Ping(5, "n1", bytes((10, 0, 0, 9)), 7946, "n8"), "n2"),
        (Ping(5, "n1", bytes((10, 0, 0, 8)), 7946, "n9"), "n2"),
        (Ping(5, "n1", bytes((10, 0, 0, 9)), 7947, "n9"), "n2"),
        (Ping(5, "n1", bytes((10, 0, 0, 9)), 7946), "n2"),
        (Ping(5, "n1", bytes((10, 0, 0, 9)), 0, "n9"), "n2"),
        (Ping(5, "n1", b"\1\2\3", 7946, "n9"), "n2"),
    ],
)
def test_a_ping_is_answered_to_its_source_or_to_the_member_that_it_names(
    ping: Ping, answered_to: str | None
) -> None:
    one = OneNode("n9")
    one.hear(ping, source="n2")
    expected = [] if answered_to is None else [(answered_to, Ack(5))]
    assert one.take(Ack) == expected


def ask_indirectly(one: OneNode, *, nack: bool) -> int:
    asked = IndirectPing(77, bytes((10, 0, 0, 3)), 7946, "n3", nack, b"\x0a\0\0\2", 7946, "n2")
    one.hear(asked, source="n2")
    ((to, ping),) = one.take(Ping)
    assert (to, ping.node, ping.source_node) == ("n3", "n3", "n1")
    return int(ping.seq)


def test_the_ack_to_an_indirect_ping_is_relayed_to_the_asker() -> None:
    one = OneNode("n2", "n3")
    seq = ask_indirectly(one, nack=True)
    one.hear(Ack(seq, b"coordinate"), source="n3")
    assert one.take(Ack) == [("n2", Ack(77))]
    one.run_until(0.9)
    assert one.take(Nack) == []


@pytest.mark.parametrize("nack", [True, False])
def test_an_indirect_ping_without_an_ack_gets_a_nack_if_one_is_wanted(*, nack: bool) -> None:
    one = OneNode("n2", "n3")
    seq = ask_indirectly(one, nack=nack)
    # The asker's probe ends half a second after it has asked.
    one.run_until(0.45)
    assert one.take(Nack) == ([("n2", Nack(77))] if nack else [])
    one.run_until(0.51)
    one.hear(Ack(seq), source="n3")  # too late: not relayed
    assert one.sent == []


def test_an_ack_that_arrives_after_the_nack_is_relayed() -> None:
    one = OneNode("n2", "n3")
    seq = ask_indirectly(one, nack=True)
    one.run_until(0.45)
    assert one.take(Nack) == [("n2", Nack(77))]
    one.hear(Ack(seq), source="n3")
    assert one.take(Ack) == [("n2", Ack(77))]


def test_indirect_pings_are_limited_for_all_hosts_together() -> None:
    one = OneNode("n2", "n3")
    one.sent.clear()
    ask = IndirectPing(77, bytes((10, 0, 0, 3)), 7946, "n3", False, b"", 0, "")
    for asker in range(4, 10):
        for _ in range(300):
            one.hear(ask, source=f"n{asker}")
    assert len(one.take(Ping)) == prober.RELAYS_MAX
    assert one.node.memberlist.symptoms.dropped == 6 * 300 - prober.RELAYS_MAX
    one.run_until(0.51)
    one.hear(ask)
    assert len(one.take(Ping)) == 1


def test_indirect_pings_are_limited_for_each_host() -> None:
    one = OneNode("n2", "n3")
    one.sent.clear()
    ask = IndirectPing(77, bytes((10, 0, 0, 3)), 7946, "n3", False, b"", 0, "")
    for _ in range(1000):
        one.hear(ask, source="n4")
    assert len(one.take(Ping)) == prober.RELAYS_SHARE
    one.hear(ask, source="n2")
    assert len(one.take(Ping)) == 1


def test_one_host_with_many_ipv6_addresses_leaves_indirect_pings_to_others() -> None:
    one = OneNode("n2", "n3")
    one.sent.clear()
    ask = IndirectPing(77, bytes((10, 0, 0, 3)), 7946, "n3", False, b"", 0, "")
    for number in range(prober.RELAYS_MAX):
        one.node.packet_received(0.0, encode(ask), Address(f"fd00::{number:x}", 7946))
    one.collect()
    assert len(one.take(Ping)) < prober.RELAYS_MAX
    one.hear(ask, source="n2")
    assert len(one.take(Ping)) == 1


@pytest.mark.parametrize(
    ("claimed", "answered_to"), [(("n2", 2), "n2"), (("n2", 9), "n8"), (("n9", 9), "n8")]
)
def test_an_indirect_ping_is_answered_at_its_source_or_at_a_members_address(
    claimed: tuple[str, int], answered_to: str
) -> None:
    name, host = claimed
    one = OneNode("n2", "n3")
    one.sent.clear()
    source = bytes((10, 0, 0, host))
    one.hear(
        IndirectPing(7, bytes((10, 0, 0, 3)), 7946, "n3", True, source, 7946, name), source="n8"
    )
    ((_, ping),) = one.take(Ping)
    one.hear(Ack(ping.seq), source="n3")
    assert one.take(Ack) == [(answered_to, Ack(7))]
    # The nack for a member that is not known goes there, too.
    one.hear(
        IndirectPing(8, bytes((10, 0, 0, 5)), 7946, "n5", True, source, 7946, name), source="n8"
    )
    assert one.take(Nack) == [(answered_to, Nack(8))]


@pytest.mark.parametrize(
    "ask",
    [
        IndirectPing(77, bytes((10, 0, 0, 9)), 7946, "n9", True),
        IndirectPing(77, bytes((10, 0, 0, 9)), 7946, "n3", True),
        IndirectPing(77, bytes((10, 0, 0, 3)), 53, "n3", True),
        IndirectPing(77, b"\1\2\3", 7946, "n3", True),
    ],
)
def test_no_ping_is_relayed_to_an_address_at_which_no_member_lives(ask: IndirectPing) -> None:
    one = OneNode("n2", "n3")
    one.sent.clear()
    one.hear(ask)
    # But the nack shows the asker that this node is alive.
    assert [(to, m) for to, m in one.sent if not isinstance(m, Alive)] == [("n2", Nack(77))]


def test_one_packet_gets_one_answer() -> None:
    one = OneNode("n2", "n3")
    one.sent.clear()
    relayed = IndirectPing(77, bytes((10, 0, 0, 3)), 7946, "n3", True)
    both: list[Message] = [PING, relayed]
    one.hear(*both * 60, source="n2")
    assert [type(m) for _, m in one.sent if not isinstance(m, Alive)] == [Ack]
    one.hear(*both[::-1] * 60, source="n2")
    assert [type(m) for _, m in one.sent if not isinstance(m, Alive)] == [Ack, Ping]


def test_a_thousand_compressed_pings_in_one_packet_get_one_answer() -> None:
    one = OneNode("n2")
    one.sent.clear()
    pings = [encode(Ping(5, "n1", bytes((10, 0, 0, 9)), 7946, "n9"))] * 120
    codec = PacketCodec(Envelope())
    inner = [codec.seal(pings, crc=False, nonce=bytes) for _ in range(8)]
    packet = compressed(codec.seal(inner, crc=False, nonce=bytes))
    assert len(packet) < 4000
    one.hear_bytes(packet, source="n3")
    assert [(to, type(m)) for to, m in one.sent if not isinstance(m, Alive)] == [("n3", Ack)]


@pytest.mark.parametrize("ping", [Ping(5, "n1"), PING])
def test_gossip_is_not_added_to_answers_to_strangers(ping: Ping) -> None:
    one = OneNode("n2")
    one.run_until(5.0, answering=["n2"])
    one.sent.clear()
    one.node.user_event(one.now, "deploy", b"")
    for _ in range(100):
        # Even with a member's name and address in its ping, the sender is not a member.
        one.hear(ping, source="n9")
    assert one.take(User) == []
    one.hear(PING, source="n2")
    assert [to for to, _ in one.take(User)] == ["n2"]


def test_sequence_numbers_cannot_be_guessed() -> None:
    one = OneNode("n2", "n3")
    one.run_until(60.0, answering=["n2", "n3"])
    numbers = [ping.seq for _, ping in one.take(Ping)]
    assert len(set(numbers)) == len(numbers) > 30
    steps = {later - earlier for earlier, later in pairwise(numbers)}
    assert len(steps) == len(numbers) - 1
    assert max(numbers) > 2**31
    # Acks with guessed numbers do not keep a dead member alive.
    while state(one, "n3") is State.ALIVE:
        one.run_until(one.now + 0.2, answering=["n2"])
        for number in range(200):
            one.hear(Ack(number), source="n9")
        assert one.now < 70.0
