"""Labels and allow lists: which packets and members are accepted."""

import pytest

from serfd.base.limits import INTERVAL
from serfd.protocol.effects import Address
from serfd.protocol.wire import serf_messages
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.serf_messages import LeaveIntent, QueryMessage, UserEventMessage
from serfd.protocol.wire.swim_messages import (
    Ack,
    Dead,
    IndirectPing,
    Message,
    Ping,
    Suspect,
    User,
    encode,
    encode_push_pull,
)
from tests.one_node import OneNode, address
from tests.protocol.gossip.messages import node_state


@pytest.mark.parametrize("keys", [(), (bytes(16),)], ids=["plain", "sealed"])
@pytest.mark.parametrize(("own", "theirs"), [("blue", "red"), ("blue", ""), ("", "red")])
def test_input_with_another_label_is_dropped_counted_and_logged(
    own: str, theirs: str, keys: tuple[bytes, ...], caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode(cluster_label=own, keys=keys)
    envelope = Envelope(label=theirs.encode(), keyring=Keyring(keys), compress=False)
    packet = PacketCodec(envelope).seal(
        [encode(one.alive("n2"))], crc=False, nonce=lambda: bytes(12)
    )
    one.hear_bytes(packet)
    assert one.accept(encode_push_pull([node_state("n2")], b"", join=True), envelope=envelope) == []
    one.now = INTERVAL
    one.accept(encode_push_pull([node_state("n2")], b"", join=True), envelope=envelope)
    assert len(one.closed()) == 1
    assert one.statuses() == {"n1": "alive"}
    assert one.node.stats()["dropped_input"] == "3"
    assert "Dropped a packet from 10.0.0.2:7946: a packet with" in caplog.text
    line = f"Dropped a stream from 10.0.0.2:7946: a stream with the label {theirs.encode()!r}, "
    assert line in caplog.text


@pytest.mark.parametrize("keys", [(), (bytes(16),)], ids=["plain", "sealed"])
def test_input_with_the_same_label_is_handled(keys: tuple[bytes, ...]) -> None:
    one = OneNode("n2", cluster_label="blue", keys=keys)
    envelope = Envelope(label=b"blue", keyring=Keyring(keys), compress=False)
    one.accept(encode_push_pull([node_state("n3")], b"", join=True), envelope=envelope)
    assert one.statuses() == {"n1": "alive", "n2": "alive", "n3": "alive"}
    assert one.node.stats()["dropped_input"] == "0"


NETWORKS = ["10.0.0.0/29", "fd00::/8"]

QUERY = QueryMessage(9, 9, bytes((10, 0, 0, 2)), 7946, "n2", (), 0, 0, 10**9, "load", b"")

MAPPED = bytes(10) + b"\xff\xff"


@pytest.mark.parametrize(
    ("source", "addr", "why"),
    [
        ("10.0.0.2", bytes((10, 0, 0, 7)), None),
        ("::ffff:10.0.0.2", MAPPED + bytes((10, 0, 0, 7)), None),
        ("fd00::2", b"\xfd" + bytes(15), None),
        ("10.0.0.8", bytes((10, 0, 0, 7)), "its sender 10.0.0.8 is not in cidrs_allowed"),
        ("::ffff:10.0.0.8", b"\xfd" + bytes(15), "its sender 10.0.0.8 is not in"),
        ("10.0.0.2", bytes((10, 0, 0, 8)), "'n7' at 10.0.0.8 is not in cidrs_allowed"),
        ("10.0.0.2", MAPPED + bytes((10, 0, 0, 8)), "'n7' at 10.0.0.8 is not in"),
        ("10.0.0.2", b"\xfe" + bytes(15), "'n7' at fe00:: is not in cidrs_allowed"),
        ("10.0.0.2", b"abc", "'n7' at b'abc' is not an address"),
    ],
)
def test_a_member_in_a_packet_is_taken_if_the_list_has_its_address_and_the_senders(
    source: str, addr: bytes, why: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", cidrs_allowed=NETWORKS)
    data = encode(one.alive("n7", addr=addr))
    one.node.packet_received(one.now, data, Address(source, 7946))
    assert ("n7" in one.statuses()) == (why is None)
    assert one.node.stats()["dropped_input"] == ("0" if why is None else "1")
    assert why is None or why in caplog.text


def test_in_a_state_exchange_only_the_addresses_of_the_members_count() -> None:
    one = OneNode(cidrs_allowed=NETWORKS)
    states = [node_state("n7"), node_state("n8"), node_state("n3")]
    one.accept(encode_push_pull(states, b"", join=True), source="n3")
    assert set(one.statuses()) == {"n1", "n3", "n7"}
    assert one.node.stats()["dropped_input"] == "1"


@pytest.mark.parametrize(
    "message",
    [
        Suspect(1, "n2", "n9"),
        Dead(1, "n2", "n2"),
        User(serf_messages.encode(LeaveIntent(9, "n2", prune=True))),
        User(serf_messages.encode(UserEventMessage(9, "deploy", b"", coalesce=False))),
        User(serf_messages.encode(QUERY)),
        IndirectPing(7, bytes((10, 0, 0, 2)), 7946, "n2", True),
    ],
    ids=lambda message: type(message).__name__,
)
def test_nothing_in_a_packet_from_outside_the_list_is_believed_or_done(
    message: Message,
) -> None:
    one = OneNode("n2", cidrs_allowed=NETWORKS)
    one.sent.clear()
    one.effects.clear()
    one.hear(message, source="n9")
    assert one.statuses() == {"n1": "alive", "n2": "alive"}
    assert one.effects == []
    assert one.node.stats()["dropped_input"] == "1"
    one.hear(message, source="n3")
    one.run_until(0.1)
    assert one.effects != []


def test_a_stream_from_outside_the_list_gets_no_state() -> None:
    one = OneNode("n2", cidrs_allowed=NETWORKS)
    one.effects.clear()
    assert one.accept(encode_push_pull([], b"", join=True), source="n9") == []
    assert len(one.closed()) == 1
    assert one.node.stats()["dropped_input"] == "1"


def test_an_address_outside_the_list_is_not_asked_for_its_state() -> None:
    one = OneNode("n2", cidrs_allowed=NETWORKS)
    one.node.join(one.now, [address("n9"), address("n3")])
    [(stream, peer)] = one.connects()
    assert peer == "n3"
    one.reply(stream, encode_push_pull([], b"", join=True))
    [joined] = one.results()
    failure = "Failed to join 10.0.0.9: 10.0.0.9 is not in cidrs_allowed"
    assert (joined.contacted, joined.failures) == (1, (failure,))


def test_a_ping_from_outside_the_list_is_answered() -> None:
    one = OneNode("n2", cidrs_allowed=NETWORKS)
    one.hear(Ping(5, "n1"), source="n9")
    assert one.take(Ack) == [("n9", Ack(5))]
    assert one.node.stats()["dropped_input"] == "0"


def test_a_node_that_joins_takes_only_members_in_the_list() -> None:
    one = OneNode(cidrs_allowed=NETWORKS)
    one.node.join(0.0, [address("n3")])
    ((stream, _),) = one.connects()
    one.reply(stream, encode_push_pull([node_state("n9"), node_state("n7")], b"", join=True))
    assert set(one.statuses()) == {"n1", "n7"}


def test_a_member_cannot_move_to_an_address_outside_the_list() -> None:
    one = OneNode("n2", cidrs_allowed=NETWORKS)
    one.hear(Dead(1, "n2", "n9"))
    one.hear(one.alive("n2", 9, addr=bytes((10, 0, 0, 8))))
    one.run_until(0.6, answering=["n8"])
    assert one.statuses()["n2"] == "failed"
    one.hear(one.alive("n2", 9, addr=bytes((10, 0, 0, 6))))
    one.run_until(1.2, answering=["n6"])
    assert one.statuses()["n2"] == "alive"


def test_a_node_outside_its_own_list_logs_a_warning_and_still_refutes(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode(cidrs_allowed=["10.0.0.2/31"])
    assert "This node's own address 10.0.0.1 is not in cidrs_allowed" in caplog.text
    one.hear(one.alive("n1", 5))
    assert one.node.memberlist.local.incarnation == 6
