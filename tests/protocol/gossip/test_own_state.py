"""This node's state is encoded and compressed when it changes; compression is limited."""

from random import Random

import pytest

from serfd.protocol.effects import Write
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.own_state import COMPRESS_BURST, COMPRESS_MIN, COMPRESS_RATE, OwnState
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.wire.envelope import Envelope, compressed
from serfd.protocol.wire.stream import STREAM_COMPRESS_MAX
from serfd.protocol.wire.swim_messages import COMPRESS, Alive, Dead, Suspect, encode_push_pull
from tests.one_node import VSN, OneNode, address
from tests.peer_stream import seal_as_peer


def table() -> MemberTable:
    made = MemberTable(
        Peer("n1", b"\x0a\0\0\1", 7946, b"", VSN), reclaim_time=0.0, forget_after=30.0
    )
    made.start(0.0)
    return made


def test_the_encoded_state_is_up_to_date_after_every_change_of_the_table() -> None:
    made = table()
    state = OwnState(made)
    changes = [
        lambda: made.alive(OneNode.alive("n2"), 0.0, Random(1)),
        lambda: made.alive(OneNode.alive("n2", 2), 0.0, Random(1)),
        lambda: made.alive(OneNode.alive("n2", 3, meta=b"\xff\x81\xa1a\xa1b"), 0.0, Random(1)),
        lambda: made.suspect(Suspect(3, "n2", "n1"), 1.0),
        lambda: made.dead(Dead(4, "n2", "n1"), 2.0),
        lambda: made.alive(OneNode.alive("n2", addr=b"\x0a\0\0\7"), 3.0, Random(1)),
        lambda: made.dead(Dead(4, "n2", "n2"), 4.0),
        lambda: made.refute(9),
        lambda: made.update_self(b"tags"),
        lambda: made.next_probed(99.0, Random(1)),
        lambda: made.next_probed(99.0, Random(1)),
    ]
    for change in changes:
        change()
        for join in (True, False):
            expected = encode_push_pull(made.states(), b"user", join=join)
            assert state.encode(b"user", join=join) == expected
            assert state.encode(b"other", join=join) != expected


@pytest.mark.slow
def test_an_unchanged_state_is_compressed_once_and_others_at_a_limited_rate() -> None:
    state = OwnState(table())
    body = bytes(100_000)
    first = {join: state.compress(body, 0.0, join=join) for join in (True, False)}
    assert set(first.values()) == {compressed(body)}
    for number in range(1000):
        join = bool(number % 2)
        assert state.compress(bytes(100_000), 0.0, join=join) is first[join]
    # A stranger that changes the state each time gets it uncompressed after a while.
    bodies = [number.to_bytes(4, "big") * 25_000 for number in range(1, 61)]
    short = [body for body in bodies if state.compress(body, 0.0, join=False) != body]
    assert len(short) == COMPRESS_BURST // 100_000 - 2
    later = 100_000 / COMPRESS_RATE
    assert state.compress(bodies[-1], later, join=False) == compressed(bodies[-1])


def test_a_short_state_is_not_compressed() -> None:
    shortest, shorter = bytes(COMPRESS_MIN), bytes(COMPRESS_MIN - 1)
    assert OwnState(table()).compress(shortest, 0.0, join=False) == compressed(shortest)
    assert OwnState(table()).compress(shorter, 0.0, join=False) is shorter


def test_a_long_state_is_not_compressed() -> None:
    longest = bytes(STREAM_COMPRESS_MAX)
    longer = bytes(STREAM_COMPRESS_MAX + 1)
    assert OwnState(table()).compress(longest, 0.0, join=False) == compressed(longest)
    assert OwnState(table()).compress(longer, 0.0, join=False) is longer


def test_all_strangers_that_ask_get_the_same_compressed_state() -> None:
    one = OneNode("n2", compress=True)
    for number in range(250):
        one.hear(Alive(1, f"x{number}", bytes((10, 9, 0, number)), 7946, b"", VSN))
    request = seal_as_peer(
        encode_push_pull([], b"", join=False), Envelope(), calling=True, nonce=lambda: bytes(12)
    )
    answers = set()
    one.effects.clear()
    for _ in range(50):
        stream = one.node.stream_opened(one.now, address("n9"))
        one.node.stream_received(one.now, stream, request)
        answers |= {e.data for e in one.node.take_effects() if isinstance(e, Write)}
    (answer,) = answers
    assert answer[0] == COMPRESS
