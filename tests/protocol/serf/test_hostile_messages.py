"""Messages that a stranger may forge: Lamport times at their limits, and invalid filters."""

import pytest

from serfd.events import QueryDone
from serfd.protocol.effects import Emit
from serfd.protocol.serf.lamport import LEAP_MAX
from serfd.protocol.serf.query_values import EVERYBODY, QueryParams, encode_filters
from serfd.protocol.wire.gomsgpack import pack
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.serf_messages import (
    WANTS_ACK,
    JoinIntent,
    LeaveIntent,
    QueryMessage,
    QueryResponse,
    SerfMessage,
    UserEventMessage,
    decode,
    encode,
)
from serfd.protocol.wire.stream import UserState
from serfd.protocol.wire.swim_messages import Dead, User, encode_push_pull
from tests.one_node import OneNode, address
from tests.protocol.serf.messages import query

WRAPS = 2**64 - 1
"""The Lamport time that sets a real agent's clock to 0."""
HIGHEST = 2**64 - 2
"""The highest Lamport time that a real agent's clock survives."""
CLOCKS = ("member_time", "event_time", "query_time")


# Lamport times.


@pytest.mark.parametrize(
    "message",
    [
        LeaveIntent(WRAPS, "n2"),
        JoinIntent(WRAPS, "n2"),
        UserEventMessage(WRAPS, "deploy", b"v1", coalesce=False),
        query(ltime=WRAPS, flags=WANTS_ACK),
        QueryResponse(WRAPS, 77, "n2", 0, b"x"),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_message_whose_time_would_wrap_a_clock_is_dropped(
    message: SerfMessage, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", "n3")
    one.effects.clear()
    one.hear_serf(message)
    assert [one.stat(clock) for clock in CLOCKS] == ["1"] * 3
    assert one.take_effects(Emit) == []
    assert one.statuses() == dict.fromkeys(("n1", "n2", "n3"), "alive")
    assert "10.0.0.2:7946: " in caplog.text
    one.run_until(0.5)
    assert one.gossiped(object) == []


@pytest.mark.parametrize(
    "state",
    [
        PushPullState(WRAPS, {}, [], 0, [], 0),
        PushPullState(0, {"n2": WRAPS}, [], 0, [], 0),
        PushPullState(0, {"n2": WRAPS}, ["n2"], 0, [], 0),
        PushPullState(0, {}, [], WRAPS, [], 0),
        PushPullState(0, {}, [], 0, [(WRAPS, [("deploy", b"v1")])], 0),
        PushPullState(0, {}, [], 0, [], WRAPS),
    ],
    ids=["clock", "status", "left", "event clock", "event", "query clock"],
)
def test_a_state_with_a_time_that_would_wrap_a_clock_is_not_merged(
    state: PushPullState, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2")
    one.effects.clear()
    items = one.accept(encode_push_pull([], encode(state), join=True))
    assert any(isinstance(item, UserState) for item in items)  # the peer gets this node's state
    assert [one.stat(clock) for clock in CLOCKS] == ["1"] * 3
    assert one.take_effects(Emit) == []
    assert "Failed to decode remote state of 10.0.0.2:7946: " in caplog.text


@pytest.mark.parametrize("ltime", [LEAP_MAX, HIGHEST])
def test_a_forged_time_leaves_every_clock_room_forever(
    ltime: int, caplog: pytest.LogCaptureFixture
) -> None:
    one, other = OneNode("n2", "n3"), OneNode("n2", "n3")
    for node in (one, other):
        node.hear_serf(JoinIntent(ltime, "n3"))
        node.hear_serf(UserEventMessage(ltime, "forged", b"", coalesce=False))
        node.hear_serf(query(ltime=ltime))
        node.run_until(1.0, answering=["n2", "n3"])
        node.sent.clear()
        node.effects.clear()
    assert ("out of reach" in caplog.text) is (ltime == HIGHEST)
    assert (one.stat("dropped_input") == "3") is (ltime == HIGHEST)
    for number in range(3):
        one.node.force_leave(one.now, "n3")
        one.node.user_event(one.now, f"e{number}", b"")
    one.node.query(one.now, "load", b"", QueryParams())
    one.run_until(2.0, answering=["n2", "n3"])
    # Other nodes understand all its messages, and it can still exchange states.
    other.hear(*dict.fromkeys(m for _, m in one.take(User)), source="n3")
    assert other.statuses()["n3"] == "leaving"
    other.run_until(5.0, answering=["n2", "n3"])  # it waits for the events that are missing
    events = [e.event.name for e in other.take_effects(Emit)]
    assert sorted(events) == ["e0", "e1", "e2", "load"]
    items = one.accept(encode_push_pull([], b"", join=False))
    [state] = [decode(item.payload) for item in items if isinstance(item, UserState)]
    assert isinstance(state, PushPullState)
    assert max(state.ltime, state.event_ltime, state.query_ltime) < LEAP_MAX + 100


def test_a_forged_state_leaves_the_clocks_room_and_hides_no_later_event() -> None:
    one = OneNode("n2")
    one.node.join(one.now, [address("n2")])
    [(stream, _)] = one.connects()
    events = [(HIGHEST, [("forged", b"")])]
    state = PushPullState(HIGHEST, {"n2": HIGHEST}, [], HIGHEST, events, HIGHEST)
    one.reply(stream, encode_push_pull([], encode(state), join=True))
    assert [int(one.stat(clock)) < LEAP_MAX + 10_000 for clock in CLOCKS] == [True] * 3
    one.effects.clear()
    ltime = int(one.stat("event_time"))
    one.hear_serf(UserEventMessage(ltime, "true", b"", coalesce=False))
    one.run_until(5.0, answering=["n2"])  # it waits for the events that are missing
    assert [event.name for event in one.user_events()] == ["true"]


@pytest.mark.parametrize("ltime", [LEAP_MAX, HIGHEST])
def test_two_queries_of_this_node_never_share_a_time(ltime: int) -> None:
    one = OneNode("n2")
    one.hear_serf(query(ltime=ltime))
    one.effects.clear()
    for name in ("one", "two"):
        one.node.query(one.now, name, b"", EVERYBODY)
    one.run_until(30.0, answering=["n2"])
    assert [type(result) for result in one.results()] == [QueryDone, QueryDone]


@pytest.mark.parametrize("ltime", [LEAP_MAX, HIGHEST])
def test_after_a_forged_time_a_node_can_leave(ltime: int) -> None:
    one = OneNode("n2", "n3")
    one.hear_serf(LeaveIntent(ltime, "ghost"))
    one.effects.clear()
    one.node.leave(one.now)
    one.run_until(3.0, answering=["n2", "n3"])
    assert one.results() == [None]
    assert one.state().ltime > LEAP_MAX


def test_a_forged_time_of_a_member_that_left_does_not_spoil_this_nodes_state() -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n3", "n2"))
    one.merge(PushPullState(5, {"n3": HIGHEST}, ["n3"], 5, [], 5))
    assert max(one.state().status_ltimes.values()) <= LEAP_MAX


# Filters.


@pytest.mark.parametrize(
    "filters",
    [
        (b"",),
        (encode_filters(QueryParams(nodes=["n1"]))[0], b""),
        (b"\x00",),
        (b"\x01",),
        (b"\x01\xc0",),
        (b"\x02" + pack(["n1"]),),
        (b"\x01" + pack({"Tag": 7, "Expr": "x"}),),
        *(
            encode_filters(QueryParams(tags={"role": pattern}))
            for pattern in ("(", "[z-a]", "*", "(?=web)", r"(web)\1", "x{1001}", "web|" * 300,
                            "((a{100}){100}){100}", r"\pL" * 300)
        ),
    ],
    ids=repr,
)  # fmt: skip
def test_a_query_with_an_invalid_filter_matches_no_node_and_is_passed_on(
    filters: tuple[bytes, ...],
) -> None:
    one = OneNode("n2", "n3", tags={"role": "web"})
    one.hear_serf(query(filters=filters, flags=WANTS_ACK))
    assert one.queries() == []
    one.run_until(0.5)
    assert {type(m) for m in one.gossiped(object)} == {QueryMessage}  # no acknowledgement
