"""Limits on streams and their bytes, for all hosts together and for each host."""

from dataclasses import dataclass

import pytest

from serfd.protocol.effects import Address, Close
from serfd.protocol.gossip.peer import State
from serfd.protocol.gossip.stream_limits import (
    ACCEPTED_MAX,
    ACCEPTED_SHARE,
    ALWAYS_HELD_MAX,
    GREEDY,
    HELD_MAX,
    HELD_SHARE,
    SILENT,
    HeldBytes,
    StreamPlaces,
)
from serfd.protocol.wire.swim_messages import NodeState, PushPullHead, encode_push_pull
from tests.one_node import VSN, OneNode, address

SMALL = ALWAYS_HELD_MAX


def filled(*hosts: str, now: float = 0.0) -> StreamPlaces:
    """Places that are all taken, by these hosts in turn; streams are numbered from 0."""
    places = StreamPlaces()
    for number in range(ACCEPTED_MAX):
        assert places.take(number, hosts[number % len(hosts)], now) is None
    return places


def test_one_host_gets_most_places_but_not_all() -> None:
    places = StreamPlaces()
    for number in range(ACCEPTED_SHARE):
        assert places.take(number, "a", 0.0) is None
    assert places.take(1000, "a", 0.0) == "limit of 384 per source reached"
    assert places.take(1001, "b", 0.0) is None
    assert (len(places), 1000 in places._open, 1001 in places._open) == (385, False, True)


def test_when_all_places_are_taken_the_stream_that_is_silent_for_longest_gives_way() -> None:
    places = filled("a", "b")
    places.give_back(ACCEPTED_MAX - 1)
    places.take(ACCEPTED_MAX - 1, "c", 0.0)
    for number in range(ACCEPTED_MAX):
        if number != 7:
            places.heard(number, 0.5)
    assert places.giving_way("c", SILENT - 0.01) is None
    assert places.giving_way("c", SILENT) == 7
    places.give_back(7)
    assert places.giving_way("c", SILENT) is None
    assert places.take(1000, "c", SILENT) is None
    # Streams that have recently sent something do not give way to hosts that have a place.
    assert places.giving_way("c", SILENT) is None
    assert places.take(1001, "c", SILENT) == "limit of 512 in total reached"


def test_a_host_without_a_place_gets_one_from_a_host_with_many_slow_streams() -> None:
    places = filled("a", "b", "b")
    assert places.giving_way("c", 0.1) == 1
    # But hosts with a few streams each, as in a mass join, keep them.
    crowd = filled(*(f"h{number}" for number in range(ACCEPTED_MAX // (GREEDY - 1) + 1)))
    assert crowd.giving_way("c", 0.1) is None


def test_for_a_host_that_has_its_share_only_its_own_streams_give_way() -> None:
    places = StreamPlaces()
    places.take(0, "b", 0.0)
    for number in range(1, ACCEPTED_SHARE + 1):
        places.take(number, "a", 0.1)
    assert places.giving_way("a", 9.0) == 1


def test_all_addresses_of_one_ipv6_network_have_one_share_together() -> None:
    places = StreamPlaces()
    for number in range(ACCEPTED_SHARE):
        assert places.take(number, f"fd00::{number:x}", 0.0) is None
    assert places.take(1000, "fd00::ffff", 0.0) == "limit of 384 per source reached"
    for number in range(ACCEPTED_SHARE, ACCEPTED_MAX):
        assert places.take(number, f"10.0.0.{number % 256}", 0.0) is None
    # Only a stream within the network gives way to another one.
    for number in range(ACCEPTED_SHARE - 1):
        places.heard(number, 0.5)
    assert places.giving_way("fd00::ffff", SILENT) == ACCEPTED_SHARE - 1


def test_a_stream_without_a_place_gives_none_back() -> None:
    places = StreamPlaces()
    places.heard(5, 0.0)
    places.give_back(5)
    assert len(places) == 0


def test_bytes_are_limited_for_all_hosts_together_and_for_each_host(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.gossip.stream_limits.HELD_MAX", 3 * SMALL)
    monkeypatch.setattr("serfd.protocol.gossip.stream_limits.HELD_SHARE", 2 * SMALL)
    held = HeldBytes()
    held.change("a", 2 * SMALL)
    assert held.refusal("a", 2 * SMALL) is None
    held.change("a", 1)
    assert held.refusal("a", SMALL + 1) is not None
    assert held.refusal("a", SMALL) is None
    assert held.refusal("b", SMALL + 1) is None
    held.change("b", SMALL)
    assert held.refusal("b", SMALL + 1) is not None
    held.change("a", -1)
    held.change("a", -2 * SMALL)
    assert held.refusal("b", SMALL + 1) is None
    assert held.total == SMALL


@dataclass
class Stream:
    peer: Address
    held: int


@pytest.mark.parametrize("greedy", [["10.0.0.7"], ["fd00::7", "fd00::8", "fd00::9"]])
def test_a_stream_of_the_network_that_holds_most_gives_way(monkeypatch, greedy: list[str]) -> None:
    monkeypatch.setattr("serfd.protocol.gossip.stream_limits.HELD_MAX", 4 * SMALL)
    monkeypatch.setattr("serfd.protocol.gossip.stream_limits.HELD_SHARE", 4 * SMALL)
    streams = [Stream(Address(host, 9), 3 * SMALL // len(greedy)) for host in greedy]
    honest = Stream(Address("10.0.0.2", 9), 2 * SMALL)
    held = HeldBytes()
    for stream in (*streams, honest):
        held.change(stream.peer.host, stream.held)
    assert held.refusal("10.0.0.2", honest.held) is not None
    assert held.giving_way(honest, [honest, *streams]) in streams
    assert held.giving_way(streams[0], [honest, *streams]) is streams[0]


# A whole node.


def closed(one: OneNode) -> set[int]:
    return {e.stream for e in one.node.take_effects() if isinstance(e, Close)}


PIECE = bytes(256 << 10)


@pytest.mark.parametrize("keys", [(), (bytes(16),)], ids=["plain", "sealed"])
def test_the_bytes_of_incomplete_streams_are_limited(keys: tuple[bytes, ...]) -> None:
    one = OneNode(keys=keys)
    # The start of an encrypted state of 20 MB, or of an unencrypted message of the same size.
    head = b"\x0a\x01\x40\x00\x00" if keys else b"\x08\x81\xaaUserMsgLen\xce\x01\x40\x00\x00"
    brought = {one.node.stream_opened(0.0, address("n2")): 0 for _ in range(60)}
    for stream in brought:
        one.node.stream_received(0.0, stream, head)
    for _ in range(5):
        for stream in list(brought):
            one.node.stream_received(0.0, stream, PIECE)
            brought[stream] += len(PIECE)
            for gone in closed(one):
                del brought[gone]
        assert sum(brought.values()) <= HELD_SHARE + len(PIECE)
    assert len(brought) < 60
    # Other hosts are still served, and everything is freed when the streams have timed out.
    items = one.accept(
        encode_push_pull([], b"", join=True), source="n3",
        envelope=one.envelope,
    )  # fmt: skip
    assert isinstance(items[0], PushPullHead)
    one.run_until(11.0)
    assert one.node.sizes()["bytes of streams"][0] == 0


@pytest.mark.slow
def test_a_few_hosts_that_hold_many_bytes_keep_no_state_out() -> None:
    one = OneNode()
    head = b"\x08\x81\xaaUserMsgLen\xce\x01\x40\x00\x00"
    for number in range(28):
        stream = one.node.stream_opened(0.0, address(f"n{number % 3 + 2}"))
        one.node.stream_received(0.0, stream, head)
        for _ in range(18):
            one.node.stream_received(0.0, stream, PIECE)
    assert one.node.sizes()["bytes of streams"][0] > HELD_MAX - (2 << 20)
    states = [NodeState(f"n{i}", bytes(4), 1, bytes(500), 1, State.LEFT, VSN) for i in range(4000)]
    assert one.accept(encode_push_pull(states, b"", join=True), source="n99") != []
    assert len(closed(one)) <= 2


def test_silent_streams_of_many_hosts_keep_no_host_out() -> None:
    one = OneNode()
    for number in range(ACCEPTED_MAX):
        one.node.stream_opened(0.0, address(f"n{2 + number % 100}"))
    one.run_until(SILENT)
    assert one.accept(encode_push_pull([], b"", join=True), source="n200") != []
    assert one.node.memberlist.symptoms.dropped == 1
    # A host that opens as many streams as it can leaves places for others.
    many = OneNode()
    for _ in range(ACCEPTED_MAX):
        many.node.stream_opened(0.0, address("n2"))
    assert many.accept(encode_push_pull([], b"", join=True), source="n3") != []
