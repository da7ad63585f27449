"""Streams: state exchanges, joins and pings over TCP."""

from itertools import pairwise

import pytest

from serfd.protocol.effects import Connect, Write
from serfd.protocol.gossip import contact, memberlist
from serfd.protocol.gossip.peer import State
from serfd.protocol.gossip.stream_limits import ACCEPTED_SHARE
from serfd.protocol.wire.stream import StreamReader
from serfd.protocol.wire.swim_messages import (
    ACK,
    ENCRYPT,
    ERR,
    PING,
    Ack,
    NodeState,
    Ping,
    PushPullHead,
    StreamError,
    Suspect,
    encode,
    encode_push_pull,
)
from tests.one_node import OneNode, address, state
from tests.protocol.gossip.messages import node_state, sealed


def test_a_push_pull_is_answered_with_the_state_before_the_merge() -> None:
    one = OneNode("n2")
    items = one.accept(encode_push_pull([node_state("n3")], b"", join=True), source="n3")
    head = items[0]
    assert isinstance(head, PushPullHead)
    assert head.join
    assert {item.name for item in items if isinstance(item, NodeState)} == {"n1", "n2"}
    assert state(one, "n3") is State.ALIVE


def test_a_request_may_arrive_in_pieces_of_any_size() -> None:
    one = OneNode()
    body = encode_push_pull([node_state("n3")], b"", join=False)
    assert one.accept(body, source="n3", pieces=1)
    assert state(one, "n3") is State.ALIVE


def test_after_a_suspension_a_node_asks_other_members_and_suspects_in_their_name(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2", "n3", "n4", "n5")
    one.run_until(1.0, answering=["n2", "n3", "n4", "n5"])
    one.take_effects(Connect)
    one.now += memberlist.TIME_LOST + 1
    one.node.wake(one.now)
    one.collect()
    asked = one.connects()
    assert len(asked) == contact.CATCH_UP_MEMBERS
    assert "This process had no CPU time for" in caplog.text
    stream, name = asked[0]
    dead = next(other for other in ("n2", "n3", "n4") if other != name)
    one.take(Suspect)
    one.reply(stream, encode_push_pull([node_state(dead, State.DEAD)], b"", join=False))
    one.run_until(one.now + 0.5)
    gossiped = [suspect for to, suspect in one.take(Suspect) if suspect.node == dead != to]
    assert {suspect.accuser for suspect in gossiped} == {name}


@pytest.mark.parametrize(("members", "seconds"), [(32, 10), (33, 20), (64, 20), (65, 30)])
def test_one_member_is_asked_for_its_state_at_an_interval_that_grows_with_the_cluster(
    members: int, seconds: float
) -> None:
    names = [f"n{number}" for number in range(2, members + 1)]
    one = OneNode(*names, gossip={"push_pull_interval": 10.0})
    times: list[float] = []
    while len(times) < 4:
        due = one.node.next_wakeup()
        assert due is not None
        one.run_until(due, answering=names)
        times += [one.now for _ in one.connects()]
    assert 10.0 <= times[0] <= 20.0
    assert [later - earlier for earlier, later in pairwise(times)] == pytest.approx([seconds] * 3)


def test_tcp_pings_are_answered() -> None:
    one = OneNode()
    assert one.accept(encode(Ping(9, "n1"))) == [Ack(9)]
    assert one.accept(encode(Ping(9, "other"))) == []


def test_accepted_streams_are_limited_and_time_out() -> None:
    one = OneNode()
    streams = [one.node.stream_opened(0.0, address("n2")) for _ in range(ACCEPTED_SHARE)]
    assert one.closed() == []
    extra = one.node.stream_opened(0.0, address("n2"))
    assert one.closed() == [extra]
    one.run_until(10.1)
    assert set(one.closed()) == {extra, *streams}
    one.effects.clear()
    one.node.stream_opened(one.now, address("n2"))
    assert one.closed() == []


def test_a_user_message_on_a_stream_is_handled() -> None:
    from serfd.protocol.wire.serf_messages import JoinIntent
    from serfd.protocol.wire.serf_messages import encode as encode_serf
    from serfd.protocol.wire.swim_messages import encode_user_stream

    one = OneNode("n2")
    one.accept(encode_user_stream(encode_serf(JoinIntent(9, "n2"))))
    assert one.node.stats()["member_time"] == "10"


@pytest.mark.slow
def test_a_large_answer_is_read_to_its_end_although_the_peer_has_closed_the_stream() -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    states = [node_state(f"n{i}") for i in range(2, 3002)]
    one.reply(stream, encode_push_pull(states, b"", join=True))
    one.node.stream_closed(0.0, stream, None)
    one.run_until(0.2)
    assert one.node.member_count == 3001
    assert [result.contacted for result in one.results()] == [1]


def test_a_join_fails_if_the_answer_is_incomplete() -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    body = encode_push_pull([node_state(f"n{i}") for i in range(2, 3002)], b"", join=True)
    one.node.stream_received(0.0, stream, body[:-5])
    one.node.stream_closed(0.0, stream, None)
    one.run_until(0.2)
    (result,) = one.results()
    assert (result.contacted, len(result.failures)) == (0, 1)
    assert "EOF" in result.failures[0]
    assert one.node.member_count == 1


OLD, NEW = bytes(range(16)), bytes(range(32))


def asked_with(one: OneNode, key: bytes) -> int:
    """Return the stream of the only join request that was sent, encrypted with this key."""
    one.collect()
    (stream,) = [effect.stream for effect in one.effects if isinstance(effect, Connect)]
    (data,) = [effect.data for effect in one.effects if isinstance(effect, Write)]
    one.effects.clear()
    reader = StreamReader(sealed(key), accepting=True)
    reader.feed(data)
    assert isinstance(reader.read()[0], PushPullHead)
    return stream


@pytest.mark.parametrize("start", ["no installed keys", "No installed keys"])
def test_a_join_that_the_peer_cannot_decrypt_is_retried_with_every_other_key(start: str) -> None:
    third = bytes(24)
    one = OneNode(keys=[OLD, third, NEW])
    one.node.join(0.0, [address("n2")])
    refusal = encode(StreamError(f"{start} could decrypt the message"))
    for key in (OLD, third):
        one.reply(asked_with(one, key), refusal, envelope=sealed(NEW))
    body = encode_push_pull([node_state("n2")], b"", join=True)
    one.reply(asked_with(one, NEW), body, envelope=sealed(NEW))
    assert [result.contacted for result in one.results()] == [1]
    # The node was alone, so it takes over the primary key of the cluster.
    assert one.keyring.keys == (NEW, OLD, third)


def test_a_join_that_the_peer_cannot_decrypt_with_any_key_fails() -> None:
    one = OneNode(keys=[OLD, NEW])
    one.node.join(0.0, [address("n2")])
    refusal = encode(StreamError("no installed keys could decrypt the message"))
    for key in (OLD, NEW):
        one.reply(asked_with(one, key), refusal, envelope=sealed(NEW))
    assert one.connects() == []
    one.collect()
    assert one.keyring.keys == (OLD, NEW)


def test_a_failed_join_reports_the_error_of_the_peer() -> None:
    one = OneNode(keys=[OLD])
    one.node.join(0.0, [address("n2")])
    reason = "no installed keys could decrypt the message"
    one.reply(asked_with(one, OLD), encode(StreamError(reason)), envelope=sealed(OLD))
    (result,) = one.results()
    assert result.failures == (f"Failed to join 10.0.0.2: remote error: {reason}",)


def test_the_primary_key_stays_while_other_members_can_decrypt_it() -> None:
    one = OneNode("n3", keys=[OLD, NEW])
    one.run_until(5.0, answering=["n3"])
    one.take_effects(Write)
    one.node.join(5.0, [address("n2")])
    refusal = encode(StreamError("no installed keys could decrypt the message"))
    one.reply(asked_with(one, OLD), refusal, envelope=sealed(NEW))
    body = encode_push_pull([node_state("n2")], b"", join=True)
    one.reply(asked_with(one, NEW), body, envelope=sealed(NEW))
    assert [result.contacted for result in one.results()] == [1]
    assert one.keyring.keys == (OLD, NEW)


def test_another_error_of_the_peer_does_not_cause_a_retry_with_another_key() -> None:
    one = OneNode(keys=[OLD, NEW])
    one.node.join(0.0, [address("n2")])
    one.reply(asked_with(one, OLD), encode(StreamError("too busy")), envelope=sealed(NEW))
    assert one.connects() == []


@pytest.mark.parametrize(
    ("body", "kind"), [(encode(Ping(5, "n1")), ACK), (bytes((ENCRYPT,)), ERR)], ids=["ack", "error"]
)
def test_acks_and_errors_on_streams_are_not_compressed(body, kind) -> None:
    one = OneNode(compress=True)
    one.accept(body)
    assert [write.data[0] for write in one.take_effects(Write)] == [kind]


def test_a_ping_on_a_stream_is_not_compressed() -> None:
    one = OneNode("n2", compress=True)
    one.run_until(3)
    assert PING in {write.data[0] for write in one.take_effects(Write)}
