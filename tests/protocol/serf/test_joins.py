"""Joins of the node's owner: their outcome, and when this node announces itself."""

import pytest

from serfd.events import UserEvent
from serfd.protocol.serf.joins import Joined
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.serf_messages import JoinIntent, encode
from serfd.protocol.wire.swim_messages import encode_push_pull
from tests.one_node import OneNode, address
from tests.protocol.gossip.messages import node_state


def answer(*events: tuple[int, list[tuple[str, bytes]]], join: bool = True) -> bytes:
    """What n2 answers to a join."""
    state = PushPullState(5, {"n2": 3}, [], 7, list(events), 2)
    return encode_push_pull([node_state("n2")], encode(state), join=join)


def refuse(one: OneNode, stream: int) -> str:
    """Let a connection fail; return why."""
    why = "dial tcp 10.0.0.3:7946: connect: connection refused"
    one.node.stream_closed(one.now, stream, why)
    one.collect()
    return why


def test_a_join_reports_who_answered_and_who_did_not_and_is_announced() -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2"), address("n3")])
    streams = {to: stream for stream, to in one.connects()}
    one.reply(streams["n2"], answer())
    assert one.results() == []
    why = refuse(one, streams["n3"])
    assert one.results() == [Joined(1, (f"Failed to join 10.0.0.3: {why}",))]
    assert one.stat("member_time") == "6"
    one.run_until(0.3)
    assert one.gossiped(JoinIntent) == [JoinIntent(5, "n1")]


def test_a_join_without_an_answer_times_out() -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2")])
    one.run_until(11.0)
    assert one.results() == [Joined(0, ("Failed to join 10.0.0.2: i/o timeout",))]


def test_a_failed_join_is_not_announced() -> None:
    one = OneNode("n2")
    one.effects.clear()
    one.node.join(0.0, [address("n3")])
    ((stream, _),) = one.connects()
    why = refuse(one, stream)
    assert one.results() == [Joined(0, (f"Failed to join 10.0.0.3: {why}",))]
    one.run_until(2.0, answering=["n2"])
    assert one.gossiped(JoinIntent) == []


def test_a_join_that_ends_while_this_node_leaves_is_not_announced() -> None:
    one = OneNode("n2", "n3")
    one.effects.clear()
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    one.node.leave(0.0)
    one.reply(stream, answer())
    assert one.results() == [Joined(1, ())]
    one.run_until(2.0, answering=["n2", "n3"])
    assert one.gossiped(JoinIntent) == []


def test_a_node_that_leaves_cannot_join() -> None:
    one = OneNode("n2")
    one.node.leave(0.0)
    one.node.join(0.0, [address("n2")])
    assert one.refusal() == "Serf can't Join after Leave or Shutdown"
    one.run_until(2.0)
    one.results()
    one.node.join(2.0, [address("n2")])
    assert one.refusal() == "Serf can't Join after Leave or Shutdown"


@pytest.mark.parametrize("replay", [True, False])
def test_recent_events_arrive_with_a_join_only_if_requested(*, replay: bool) -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2")], replay=replay)
    ((stream, _),) = one.connects()
    one.reply(stream, answer((4, [("deploy", b"v1")])))
    assert one.user_events() == ([UserEvent(4, "deploy", b"v1", coalesce=False)] if replay else [])
    # If not requested, neither they nor earlier ones arrive in a later exchange.
    assert one.stat("event_time") == "7"
    one.accept(answer((3, [("deploy", b"v0")]), (4, [("deploy", b"v1")])))
    assert [event.payload for event in one.user_events()] == ([b"v0"] if replay else [])


def test_an_event_that_the_joined_member_did_not_know_is_not_from_the_past() -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    one.reply(stream, answer((4, [("deploy", b"v1")])))
    # It comes from the other side of a partition, whose clock is behind.
    one.accept(answer((4, [("deploy", b"v1"), ("restart", b"")]), (5, [("deploy", b"v2")])))
    assert [event.payload for event in one.user_events()] == [b"", b"v2"]


def test_if_the_joined_member_knows_no_events_all_earlier_ones_are_from_the_past() -> None:
    one = OneNode()
    one.node.join(0.0, [address("n2")])
    ((stream, _),) = one.connects()
    one.reply(stream, answer())
    one.accept(answer((6, [("deploy", b"v1")]), (7, [("deploy", b"v2")])))
    assert [event.payload for event in one.user_events()] == [b"v2"]


def test_a_join_with_replay_brings_events_even_if_another_without_has_ended() -> None:
    one = OneNode()
    streams = []
    for replay in (False, True):
        one.node.join(0.0, [address("n2")], replay=replay)
        streams += [stream for stream, _ in one.connects()]
    refuse(one, streams[0])
    one.reply(streams[1], answer((4, [("deploy", b"v1")])))
    assert [event.ltime for event in one.user_events()] == [4]


@pytest.mark.parametrize("replay", [True, False])
def test_a_state_that_overtakes_the_first_answer_counts_as_that_answer(*, replay: bool) -> None:
    one = OneNode(remembered=["alive: n2 10.0.0.2:7946"])
    one.node.join(0.0, [address("n3")], replay=replay)
    one.accept(answer((4, [("deploy", b"v1")]), join=False))
    assert [event.payload for event in one.user_events()] == ([b"v1"] if replay else [])


def test_a_member_of_a_cluster_misses_no_event_while_it_joins_another() -> None:
    one = OneNode()
    one.accept(answer())
    one.node.join(0.0, [address("n3")])
    one.accept(answer((7, [("deploy", b"v1")]), join=False))
    assert [event.payload for event in one.user_events()] == [b"v1"]
