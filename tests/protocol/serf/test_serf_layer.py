"""What the Serf layer passes on, drops and reports; each part has a test module of its own."""

from collections import Counter
from typing import Any

import pytest

from serfd.base.errors import CommandError
from serfd.config.durations import Seconds
from serfd.events import UserEvent
from serfd.protocol.effects import Emit
from serfd.protocol.gossip.flood import RELAYED_MAX
from serfd.protocol.gossip.outbox import MESSAGES_MAX
from serfd.protocol.wire.serf_messages import (
    JoinIntent,
    LeaveIntent,
    QueryMessage,
    SerfMessage,
    UserEventMessage,
    decode,
    encode,
)
from serfd.protocol.wire.swim_messages import Dead, Ping, User
from tests.one_node import OneNode
from tests.protocol.serf.messages import N2, query, user_event


def test_a_new_message_is_passed_on_as_received_and_only_once() -> None:
    one = OneNode("n2", "n3")
    payload = encode(JoinIntent(4, "n2"))
    one.hear(User(payload))
    one.run_until(0.9)
    assert {m.payload for _, m in one.take(User)} == {payload}
    one.hear(User(payload))
    one.run_until(1.5)
    assert one.take(User) == []


@pytest.mark.parametrize(
    "message",
    [
        JoinIntent(4, "n2"),
        LeaveIntent(4, "n2", prune=False),
        user_event(4),
        query(ltime=4),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_message_of_each_kind_is_passed_on(message: SerfMessage) -> None:
    one = OneNode("n2", "n3")
    one.hear_serf(message, message)
    one.run_until(0.5)
    assert one.gossiped(type(message)) == [message]
    one.run_until(5.0, answering=["n2", "n3"])
    one.take(User)
    one.hear_serf(message)
    one.run_until(6.0, answering=["n2", "n3"])
    assert one.gossiped(type(message)) == []


def test_a_user_event_is_emitted_once_and_passed_on() -> None:
    one = OneNode("n2", "n3")
    event = UserEventMessage(3, "deploy", b"v1", coalesce=False)
    one.hear_serf(event, event)
    assert one.user_events() == [UserEvent(3, "deploy", b"v1", coalesce=False)]
    one.run_until(0.5)
    assert one.gossiped(UserEventMessage) == [event]


@pytest.mark.parametrize(("flags", "passed_on"), [(0, True), (1, True), (2, False), (3, False)])
def test_a_query_is_passed_on_unless_its_flags_forbid_it(flags: int, *, passed_on: bool) -> None:
    one = OneNode("n2", "n3")
    message = query(flags=flags)
    one.hear_serf(message, message)
    one.run_until(0.5)
    assert one.gossiped(QueryMessage) == ([message] if passed_on else [])
    assert one.stat("query_time") == "4"


def test_intents_queries_and_events_take_turns_at_coming_first() -> None:
    one = OneNode("n2")
    one.run_until(5.0, answering=["n2"])
    # Of each kind there is more than a packet holds.
    for number in range(1, 101):
        one.hear_serf(JoinIntent(number, f"stranger-{number:03}" + "x" * 243), source="n3")
        one.hear_serf(user_event(number, bytes(420)), source="n3")
        one.hear_serf(query(ltime=number, id=number, payload=bytes(350)), source="n3")
    one.sent.clear()
    firsts = []
    for _ in range(30):
        before = len(one.sent)
        one.hear(Ping(1, "n1", N2, 7946, "n2"))
        firsts += [decode(m.payload) for _, m in one.sent[before:] if isinstance(m, User)][:1]
    counts = Counter(type(message) for message in firsts)
    assert min(counts[kind] for kind in (JoinIntent, UserEventMessage, QueryMessage)) >= 9


@pytest.mark.parametrize("payload", [b"", b"\x63\x80", b"\x01\xc1", b"\x01", b"\x00\x91\xc0"])
def test_invalid_messages_are_dropped(payload: bytes) -> None:
    one = OneNode("n2")
    before = one.node.members()
    one.hear(User(payload))
    one.run_until(0.5)
    assert one.node.members() == before
    assert one.take(User) == []
    assert one.stat("dropped_input") == "1"


@pytest.mark.parametrize("number", [2, 6, 7, 8])
def test_a_message_that_never_travels_alone_is_dropped_without_being_decoded(
    number: int, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2")
    one.hear(User(bytes((number,)) + b"junk"))
    assert f"a Serf message of type {number}, which has no place here" in caplog.text
    one.run_until(0.5)
    assert one.take(User) == []


# Commands that wait until their message was gossiped.


def failed(**settings: Any) -> OneNode:
    """A node with two members, of which n2 has failed."""
    one = OneNode("n2", "n3", **settings)
    one.hear(Dead(1, "n2", "n3"))
    assert one.events()[-1] == ("member-failed", ["n2"])
    return one


def test_a_force_leave_finishes_when_the_intent_was_gossiped() -> None:
    one = failed()
    one.node.force_leave(0.0, "n2")
    assert one.results() == []
    one.run_until(2.0)
    assert one.results() == [None]


def test_a_change_of_tags_finishes_when_it_was_gossiped() -> None:
    one = OneNode("n2")
    one.effects.clear()
    one.node.update_tags(0.0, {"role": "db"})
    assert one.results() == []
    one.run_until(1.0)
    assert one.results() == [None]


def test_a_tag_that_is_set_to_the_value_that_it_has_is_no_event() -> None:
    one = OneNode("n2")
    one.effects.clear()
    for role in ("db", "db", "web", "web"):
        one.node.update_tags(0.0, {"role": role})
    one.run_until(1.0)
    events = [each.event for each in one.effects if isinstance(each, Emit)]
    assert [each.members[0].tags["role"] for each in events] == ["db", "web"]
    assert one.results() == [None] * 4


def test_a_lone_nodes_commands_finish_immediately() -> None:
    one = OneNode()
    one.node.force_leave(0.0, "n2")
    one.node.update_tags(0.0, {"role": "db"})
    one.run_until(0.0)
    assert one.results() == [None, None]


def test_a_broadcast_timeout_that_is_too_short_is_raised() -> None:
    one = failed(broadcast_timeout=Seconds(0.001))
    one.node.force_leave(0.0, "n2")
    one.run_until(0.9)
    assert not any(isinstance(result, CommandError) for result in one.results())


@pytest.mark.slow
def test_each_queue_of_serf_has_a_limit() -> None:
    one = OneNode("n2")
    for start in range(1, MESSAGES_MAX + RELAYED_MAX + 100, 100):
        numbers = range(start, start + 100)
        one.hear_serf(*[JoinIntent(n, f"stranger-{n}") for n in numbers])
        one.hear_serf(*[user_event(n) for n in numbers])
        one.hear_serf(*[query(ltime=n, id=n) for n in numbers])
    queues = [one.stat(name) for name in ("intent_queue", "event_queue", "query_queue")]
    assert queues == [str(MESSAGES_MAX + more) for more in (0, RELAYED_MAX, 0)]


def test_a_force_leave_into_a_full_queue_fails() -> None:
    one = OneNode("n2", "n3")
    for start in range(1, MESSAGES_MAX + 20, 100):
        names = [f"stranger-with-a-long-name-{n}" for n in range(start, start + 100)]
        one.hear_serf(*[JoinIntent(1, name) for name in names])
    one.effects.clear()
    one.node.force_leave(0.0, "n2")
    assert one.refusal() == "timed out broadcasting node removal"
