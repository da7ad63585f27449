"""User events: emitted in order, asked for if missing, sent no faster than others can take."""

from itertools import permutations
from typing import Any

import pytest

from serfd.base.errors import CommandError
from serfd.config.durations import Seconds
from serfd.events import UserEvent
from serfd.protocol.effects import Connect, Emit
from serfd.protocol.serf.event_order import EventOrder
from serfd.protocol.serf.recent_ring import KEPT_SIZE_MAX
from serfd.protocol.serf.user_events import EVENT_SIZE_MAX, QUEUED_MAX, EventSender
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.serf_messages import UserEventMessage, encode
from tests.contexts import new_context
from tests.one_node import OneNode, address
from tests.protocol.serf.messages import user_event

# Order.


def event(ltime: int, name: str = "e") -> UserEvent:
    return UserEvent(ltime, name, b"", coalesce=False)


def started() -> EventOrder:
    events = EventOrder()
    events.start_after(0)
    return events


@pytest.mark.parametrize("order", list(permutations([1, 2, 3, 4])))
def test_events_are_released_in_order_whatever_order_they_arrive_in(order: tuple[int, ...]) -> None:
    events = started()
    assert [e.ltime for ltime in order for e in events.take(event(ltime))] == [1, 2, 3, 4]
    assert events.missing is None


def test_missing_events_can_be_given_up() -> None:
    events = started()
    assert events.take(event(1)) == [event(1)]
    assert events.take(event(4)) == events.take(event(3)) == []
    assert events.missing == 2
    assert events.give_up(events.newest) == [event(3), event(4)]
    assert events.take(event(2)) == [event(2)]  # late, but not lost
    assert events.take(event(5)) == [event(5)]


def test_missing_events_are_given_up_only_as_far_as_requested() -> None:
    events = started()
    for ltime in (2, 4, 5, 9):
        events.take(event(ltime))
    assert events.give_up(4) == [event(2), event(4), event(5)]
    assert events.missing == 6
    assert events.start_after(7) == []
    assert events.missing == 8
    assert events.start_after(8) == [event(9)]


def test_the_first_event_that_a_node_receives_is_not_held_back() -> None:
    assert EventOrder().take(event(57)) == [event(57)]


def test_events_of_one_time_are_released_together() -> None:
    events = started()
    assert events.take(event(2, "b")) == events.take(event(2, "c")) == []
    assert events.take(event(1)) == [event(1), event(2, "b"), event(2, "c")]


def test_events_that_are_held_back_are_limited(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.serf.event_order.HELD_MAX", 3)
    events = EventOrder()
    events.start_after(0)
    assert events.take(event(5)) == events.take(event(7)) == []
    assert [e.ltime for e in events.take(event(6))] == [5, 6, 7]


# Missing events.


def hear(one: OneNode, *ltimes: int) -> None:
    for ltime in ltimes:
        one.hear_serf(user_event(ltime))


def ltimes(one: OneNode) -> list[int]:
    return [event.ltime for event in one.user_events()]


def test_members_are_asked_for_a_missing_event_before_it_is_given_up() -> None:
    one = OneNode("n2", "n3")
    hear(one, 1, 3)
    assert ltimes(one) == [1]
    for now in (0.2, 0.4, 0.6):
        one.run_until(now, answering=("n2", "n3"))
        assert len(one.take_effects(Connect)) == 1  # states contain events
    one.run_until(0.7, answering=("n2", "n3"))
    assert ltimes(one) == []
    one.run_until(0.8, answering=("n2", "n3"))
    assert ltimes(one) == [3]


def test_each_missing_event_gets_the_full_time() -> None:
    one = OneNode("n2", "n3")
    hear(one, 1, 3)
    one.run_until(0.1)
    hear(one, 5, 2)
    assert ltimes(one) == [1, 2, 3]
    one.run_until(0.2)  # event 2 would be overdue now, but it has arrived
    assert one.connects() == []
    one.run_until(0.3)
    assert len(one.connects()) == 1
    hear(one, 4)
    assert ltimes(one) == [4, 5]
    one.run_until(5.0, answering=("n2", "n3"))
    assert one.connects() == []


def test_missing_events_that_were_asked_for_together_are_given_up_together() -> None:
    one = OneNode("n2", "n3")
    hear(one, 1, 3, 5, 7)
    one.run_until(0.2)
    hear(one, 9)
    one.run_until(0.8)
    assert ltimes(one) == [1, 3, 5, 7]
    one.run_until(1.6)
    assert ltimes(one) == [9]


def test_forged_gaps_cost_few_state_exchanges_and_little_time() -> None:
    one = OneNode("n2", "n3")
    hear(one, 1)
    one.effects.clear()
    ltime, asked = 1, 0
    for _ in range(12):
        ltime += 1000
        hear(one, ltime)  # forged
        hear(one, ltime + 1)  # its honest sender has received the forged one
        one.run_until(one.now + 0.8, answering=("n2", "n3"))
        asked += sum(isinstance(e, Connect) for e in one.effects)
        assert ltimes(one) == [ltime, ltime + 1]
    assert 4 <= asked <= 4 + 0.2 * 12 * 0.8 + 1


def test_events_held_back_are_emitted_in_order_when_a_join_skips_what_is_missing() -> None:
    one = OneNode("n2", remembered=["event-clock: 44"])
    one.node.join(0.0, [address("n2")])
    hear(one, 50, 52)
    assert ltimes(one) == []
    one.learn_clocks(events=61)
    hear(one, 61)
    one.run_until(3.0, answering=("n2",))
    assert ltimes(one) == [50, 52, 61]


# Receiving.


def test_an_event_that_is_longer_than_any_agent_may_send_is_dropped() -> None:
    one = OneNode("n2", replay_on_join=True)
    one.effects.clear()
    one.hear_serf(UserEventMessage(5, "eé", bytes(EVENT_SIZE_MAX - 2), coalesce=False))
    events = [("é", bytes(EVENT_SIZE_MAX)), ("f", b"")]
    one.merge(PushPullState(1, {}, [], 1, [(5, events)], 1))
    assert [event.name for event in one.user_events()] == ["f"]
    assert one.stat("dropped_input") == "2"
    one.hear_serf(UserEventMessage(6, "e", bytes(EVENT_SIZE_MAX - 1), coalesce=False))
    assert one.stat("dropped_input") == "2"
    assert len(one.take_effects(Emit)) == 1


@pytest.mark.slow
def test_a_flood_of_events_leaves_the_state_at_a_size_that_peers_accept() -> None:
    one = OneNode("n2")
    for number in range(2_000):
        one.hear_serf(UserEventMessage(1 + number // 200, f"e{number}", bytes(9_000), False))
        one.effects.clear()
    size = len(one.node.layer.local_state())
    assert KEPT_SIZE_MAX - 3_000_000 < size < KEPT_SIZE_MAX + 100_000


def test_of_events_that_may_coalesce_the_newest_is_emitted_when_it_is_quiet() -> None:
    one = OneNode("n2")
    for payload in (b"v1", b"v2"):
        one.node.user_event(one.now, "deploy", payload, coalesce=True)
    one.run_until(0.9)
    assert one.user_events() == []
    one.run_until(1.1)
    assert [event.payload for event in one.user_events()] == [b"v2"]


@pytest.mark.parametrize(
    ("name", "emitted"), [("deploy", [b"v1", b"v2"]), ("other", [b"v2", b"v1"])]
)
def test_an_event_from_a_state_overtakes_no_held_event_of_its_name(
    name: str, emitted: list[bytes]
) -> None:
    one = OneNode("n2")
    one.hear_serf(UserEventMessage(1, "deploy", b"v1", coalesce=True))
    one.node.layer.event_receiver.fetched(UserEvent(2, name, b"v2", coalesce=False))
    one.run_until(1.1)
    assert [event.payload for event in one.user_events()] == emitted


def test_a_fetched_event_stays_behind_an_earlier_one_when_both_have_waited_for_a_gap() -> None:
    one = OneNode("n2")
    one.hear_serf(UserEventMessage(1, "first", b"", coalesce=False))
    one.hear_serf(UserEventMessage(3, "deploy", b"v1", coalesce=True))
    one.node.layer.event_receiver.fetched(UserEvent(4, "deploy", b"v2", coalesce=False))
    one.hear_serf(UserEventMessage(2, "missing", b"", coalesce=False))
    one.run_until(1.1)
    assert [event.ltime for event in one.user_events()] == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("events", "logged"),
    [
        ("a=1 b=2", ""),
        ("a=1 a=1", ""),
        ("a=1 a=2 a=3 b=1", "2 user event(s) with newer ones of the same name: 'a'."),
        (
            "a=1 a=2 b=1 b=2 c=1 c=2 d=1 d=2 d=3",
            "5 user event(s) with newer ones of the same name: 'd', 'a', 'b', and 1 more.",
        ),
    ],
)
def test_the_log_has_one_line_for_the_payloads_that_coalescing_has_dropped(
    events: str, logged: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    one = OneNode("n2")
    for sent in events.split():
        name, payload = sent.split("=")
        one.node.user_event(one.now, name, payload.encode(), coalesce=True)
    one.run_until(1.1)
    one.node.user_event(one.now, "alone", b"", coalesce=True)
    one.run_until(2.2)
    lines = [line for line in caplog.messages if line.startswith("Coalescing replaced")]
    assert [logged in line for line in lines] == ([True] if logged else [])


@pytest.mark.parametrize(
    ("period", "quiet", "emitted_at"), [(0.0, 1.0, 0.0), (3.0, 0.2, 0.2), (0.5, 1.0, 0.5)]
)
def test_the_configuration_decides_how_long_events_are_held_back(
    period: float, quiet: float, emitted_at: float
) -> None:
    one = OneNode("n2", user_coalesce_period=Seconds(period), user_quiescent_period=Seconds(quiet))
    one.effects.clear()
    one.hear_serf(UserEventMessage(1, "deploy", b"v1", coalesce=True))
    if emitted_at:
        one.run_until(emitted_at - 0.01, answering=["n2"])
        assert one.take_effects(Emit) == []
        one.run_until(emitted_at + 0.01, answering=["n2"])
    assert one.user_events() == [UserEvent(1, "deploy", b"v1", coalesce=True)]


# Sending.


def test_an_event_is_gossiped_and_emitted_here() -> None:
    one = OneNode("n2")
    one.node.user_event(0.0, "deploy", b"v1", coalesce=False)
    one.run_until(0.01)
    assert one.user_events() == [UserEvent(1, "deploy", b"v1", coalesce=False)]
    assert one.gossiped(UserEventMessage) == [UserEventMessage(1, "deploy", b"v1", coalesce=False)]
    assert one.stat("event_time") == "2"


@pytest.mark.parametrize(
    ("name", "payload", "error"),
    [
        ("n" * 10, 472, None),
        ("n" * 10, 473, "encoded user event exceeds configured limit of 512 bytes after encoding"),
        ("n" * 10, 502, "encoded user event exceeds configured limit of 512 bytes after encoding"),
        ("n" * 10, 503, "user event exceeds configured limit of 512 bytes before encoding"),
        ("", 0, None),
    ],
)
def test_events_have_a_size_limit(name: str, payload: int, error: str | None) -> None:
    one = OneNode("n2")
    one.effects.clear()
    one.node.user_event(0.0, name, b"x" * payload, coalesce=False)
    (result,) = one.results()
    assert (str(result) if isinstance(result, CommandError) else None) == error
    assert one.stat("event_time") == ("1" if error else "2")


@pytest.mark.parametrize(
    ("settings", "fits"),
    [({}, 1395), ({"gossip": {"packet_size_max": 600}}, 595), ({"keys": [bytes(16)]}, 1366)],
    ids=["default", "small packets", "encrypted"],
)
def test_an_event_that_fits_no_packet_is_refused_and_not_sent(
    settings: dict[str, Any], fits: int
) -> None:
    one = OneNode("n2", user_event_size_limit=9216, **settings)
    one.effects.clear()
    head = len(encode(UserEventMessage(1, "deploy", bytes(fits), coalesce=False))) - fits
    for size in (fits - head + 1, fits - head):
        one.node.user_event(0.0, "deploy", bytes(size), coalesce=False)
    refused, sent = one.results()
    assert str(refused) == (
        f"encoded user event exceeds limit of {fits} bytes after encoding: it fits no packet"
    )
    assert sent is None
    one.run_until(0.01)
    assert [len(m.payload) for m in one.gossiped(UserEventMessage)] == [fits - head]


def test_an_event_that_grew_while_it_waited_is_refused_too() -> None:
    one = OneNode("n2", user_event_size_limit=9216)
    head = len(encode(UserEventMessage(1, "deploy", bytes(1395), coalesce=False))) - 1395
    for _ in range(QUEUED_MAX):
        one.node.user_event(0.0, "before", b"", coalesce=False)
    one.node.user_event(0.0, "deploy", bytes(1395 - head), coalesce=False)
    one.hear_serf(UserEventMessage(70_000, "later", b"", coalesce=False))
    one.run_until(3.0)
    assert "it fits no packet" in str(one.results()[-1])
    assert one.stat("event_queue") == "0"


def test_a_burst_waits_for_room_and_is_sent_completely() -> None:
    one = OneNode("n2", "n3", "n4")
    one.effects.clear()
    for i in range(300):
        one.node.user_event(0.0, f"e{i}", b"", coalesce=False)
    assert one.results() == [None] * QUEUED_MAX
    one.run_until(3.0)
    assert {m.name for m in one.gossiped(UserEventMessage)} == {f"e{i}" for i in range(300)}
    assert one.results() == [None] * (300 - QUEUED_MAX)


def test_of_a_burst_that_is_too_long_events_are_refused(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.serf.user_events.WAITING_MAX", 10)
    one = OneNode("n2")
    layer = one.node.layer
    context = new_context()
    context.effects = one.effects
    sender = EventSender(
        context, layer.event_receiver, layer.memberlist.outbox, layer.memberlist.table,
        layer.memberlist.contact, size_limit=512,
    )  # fmt: skip
    for i in range(QUEUED_MAX + 13):
        sender.send(f"e{i}", b"", coalesce=False)
    results = one.results()
    assert results[:QUEUED_MAX] == [None] * QUEUED_MAX
    assert [str(error) for error in results[QUEUED_MAX:]] == [
        "event queue is full: 10 events wait to be sent; try again later"
    ] * 3


def test_a_lone_node_keeps_no_events_for_members_that_join_later() -> None:
    one = OneNode()
    one.effects.clear()
    for i in range(200):
        one.node.user_event(0.0, f"e{i}", b"", coalesce=False)
    assert one.results() == [None] * 200
    assert one.stat("event_queue") == "0"
