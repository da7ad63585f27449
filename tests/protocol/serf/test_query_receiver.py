"""Queries that reach this node: emitted, acknowledged, answered, relayed, within limits."""

from typing import Any

import pytest

from serfd.base.errors import CommandError
from serfd.events import Query
from serfd.protocol.serf.heard_queries import HEARD_EACH_MAX
from serfd.protocol.serf.keys import LIST
from serfd.protocol.serf.patterns import compiled
from serfd.protocol.serf.query_receiver import (
    INTERNAL_BURST,
    RELAYS_BURST,
    RELAYS_MAX,
    REPEATABLE_MAX,
    STRANGERS_BURST,
)
from serfd.protocol.serf.query_values import (
    QUERY_SIZE_MAX,
    QUERY_TIMEOUT_MAX,
    QueryParams,
    encode_filters,
)
from serfd.protocol.wire.serf_messages import (
    IS_ACK,
    NO_BROADCAST,
    WANTS_ACK,
    QueryMessage,
    QueryResponse,
    Relay,
    decode,
    encode,
)
from tests.one_node import VSN, OneNode
from tests.protocol.serf.messages import N2, query

REFUSED = "failed to respond to key query: "
"""How Serf starts every refusal of an answer, whatever the query."""


def emitted(one: OneNode, message: QueryMessage) -> Query:
    """Let a query arrive; return it as the node's owner sees it."""
    one.hear_serf(message)
    (event,) = one.queries()
    one.sent.clear()
    return event


def respond(one: OneNode, event: Query, payload: bytes) -> list[tuple[str, object]]:
    """Let the node's owner answer; return what is sent."""
    one.node.respond(one.now, event, payload)
    one.collect()
    return one.take_serf(object)


# Emitting and answering.


def test_a_query_is_emitted_once_and_the_answer_goes_to_the_asker() -> None:
    one = OneNode("n2", "n3")
    one.hear_serf(query(), query())
    (event,) = one.queries()
    assert (event.name, event.payload, event.source, event.deadline) == ("load", b"pp", "n2", 1.0)
    one.node.respond(0.5, event, b"42")
    one.collect()
    assert one.take_serf(QueryResponse) == [("n2", QueryResponse(3, 77, "n1", 0, b"42"))]
    assert one.results() == [None]


def test_an_acknowledgement_is_sent_immediately_if_requested() -> None:
    one = OneNode("n2")
    one.hear_serf(query(flags=WANTS_ACK))
    assert one.take_serf(QueryResponse) == [("n2", QueryResponse(3, 77, "n1", IS_ACK, b""))]


def test_an_answer_that_cannot_be_sent_is_refused_with_the_reason() -> None:
    one = OneNode("n2")
    event = emitted(one, query())
    one.node.respond(0.1, event, b"x" * 2000)
    assert one.refusal() == REFUSED + "response exceeds limit of 1024 bytes"
    one.node.respond(0.1, event, b"x")  # the refused one does not count as the answer
    assert one.results() == [None]
    one.node.respond(0.1, event, b"x")
    assert one.refusal() == REFUSED + "response already sent"
    one.run_until(1.1)
    one.node.respond(1.1, event, b"x")
    assert one.refusal() == REFUSED + "response is past the deadline"


def test_a_query_that_is_not_meant_for_this_node_is_passed_on_silently() -> None:
    one = OneNode("n2", "n3", tags={"role": "web"})
    filters = encode_filters(QueryParams(tags={"role": "db"}))
    one.hear_serf(query(filters=filters, flags=WANTS_ACK))
    assert one.queries() == []
    one.run_until(0.5)
    assert {type(message) for message in one.gossiped(object)} == {QueryMessage}


@pytest.mark.parametrize(
    ("odd", "events", "answers"),
    [
        ({"filters": (b"",)}, 0, 0),
        ({"filters": (b"\x09",)}, 0, 0),
        ({"timeout_ns": 0}, 0, 1),
        ({"timeout_ns": -5}, 0, 1),
        ({"addr": b"\1\2\3"}, 1, 0),
    ],
)
def test_odd_queries_do_no_harm(odd: dict[str, Any], events: int, answers: int) -> None:
    one = OneNode("n2")
    one.hear_serf(query(flags=WANTS_ACK, relay_factor=255, **odd))
    found = one.queries()
    assert len(found) == events
    for event in found:
        one.node.respond(0.0, event, b"x")
    one.collect()
    assert len(one.take_serf(QueryResponse)) == answers
    one.run_until(0.5, answering=["n2"])
    assert one.statuses() == {"n1": "alive", "n2": "alive"}


def test_an_unknown_internal_query_is_logged_and_not_emitted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2")
    one.hear_serf(query(name="_serf_format-disk"))
    assert one.queries() == []
    assert "Unhandled internal query '_serf_format-disk'" in caplog.text


def test_a_ping_is_acknowledged_and_not_emitted(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode("n2")
    one.hear_serf(query(name="_serf_ping", flags=WANTS_ACK))
    assert [m.flags for _, m in one.take_serf(QueryResponse)] == [IS_ACK]
    assert one.queries() == []
    assert caplog.text == ""


def test_queries_from_before_the_restart_are_ignored() -> None:
    one = OneNode("n2", remembered=["query-clock: 20"])
    one.hear_serf(query(ltime=20), query(ltime=21))
    assert [event.ltime for event in one.queries()] == [21]


# How many queries are open, and for how long.


def test_queries_from_before_this_node_joined_are_passed_on_but_not_delivered() -> None:
    one = OneNode("n2", "n3")
    one.learn_clocks(queries=10)
    one.learn_clocks(queries=20)  # the next exchange; other members may still be at 10
    for ltime in (9, 10):
        one.hear_serf(query(ltime=ltime, flags=WANTS_ACK))
    assert [heard.ltime for heard in one.queries()] == [10]
    one.run_until(0.5)
    assert {asked.ltime for asked in one.gossiped(QueryMessage)} == {9, 10}


def test_a_query_that_is_too_long_is_neither_kept_nor_passed_on(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2")
    longest = QUERY_SIZE_MAX - len("load")
    one.hear_serf(query(payload=bytes(longest)), query(id=78, payload=bytes(longest + 1)))
    one.hear_serf(query(id=79, filters=(b"\x00" + bytes(QUERY_SIZE_MAX),)))
    assert [heard.id for heard in one.queries()] == [77]
    assert "a query of 9217 bytes, at most 9216 are possible" in caplog.text


def test_a_flood_of_questions_about_a_name_gets_few_answers() -> None:
    one = OneNode("n2", "n3")
    names = [f"m{number}" for number in range(5)]
    one.hear(*[OneNode.alive("n2", node=name) for name in names])  # all at one address
    one.sent.clear()
    for number in range(2 * int(INTERNAL_BURST)):
        asker = names[number % len(names)]
        one.hear_serf(query(id=number, name="_serf_conflict", payload=b"n3", source_node=asker))
    assert len(one.take_serf(QueryResponse)) == INTERNAL_BURST


def test_of_too_many_queries_the_oldest_can_no_longer_be_answered(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2")
    events = [emitted(one, query(id=number)) for number in range(HEARD_EACH_MAX + 15)]
    for event in events:
        one.node.respond(0.0, event, b"x")
    refused = [isinstance(result, CommandError) for result in one.results()]
    assert refused == [True] * 15 + [False] * HEARD_EACH_MAX
    assert caplog.text.count("Too many open queries of 'n2'") == 1
    one.run_until(2.0)
    one.node.respond(2.0, events[-1], b"x")
    assert one.refusal() == REFUSED + "response is past the deadline"


def test_a_query_can_be_answered_for_a_day_at_most() -> None:
    one = OneNode("n2")
    event = emitted(one, query(timeout_ns=2**63 - 1))
    assert event.deadline == QUERY_TIMEOUT_MAX


def test_a_stranger_with_queries_of_a_day_keeps_no_other_query_from_being_answered() -> None:
    one = OneNode("n2", "n3", keys=[bytes(16)])
    day = 86_400 * 10**9
    for number in range(1200):
        source = f"made-up-{number}"
        one.hear_serf(query(ltime=number, id=number, source_node=source, timeout_ns=day))
    one.effects.clear()
    event = emitted(one, query(ltime=1200, id=5000))
    one.node.respond(0.0, event, b"x")
    one.hear_serf(query(ltime=1200, id=5001, name=LIST))
    one.node.change_keys(0.0, LIST)
    one.collect()
    answers = [m.id for _, m in one.take_serf(QueryResponse)]
    assert answers[:2] == [5000, 5001]
    assert len(answers) == 3  # the third to itself


def test_patterns_that_are_expensive_to_compile_are_limited(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2", "n3")
    before = compiled.cache_info().misses
    flood = [
        query(
            id=number, filters=encode_filters(QueryParams(tags={"role": "\\pL?" * 9 + str(number)}))
        )
        for number in range(100)
    ]
    one.hear_serf(*flood)
    assert compiled.cache_info().misses - before <= 4
    assert caplog.text.count("query 'load' of 'n2'") == 1
    # A query of another member is emitted all the same.
    mine = query(id=1000, source_node="n3", filters=encode_filters(QueryParams(tags={"x": "^$"})))
    assert emitted(one, mine).id == 1000


# Relaying this node's answers.


def test_an_answer_is_relayed_as_often_as_requested() -> None:
    one = OneNode("n2", "n3", "n4", "n5")
    answer = respond(one, emitted(one, query(relay_factor=2)), b"x")
    relays = [(to, m) for to, m in answer if isinstance(m, Relay)]
    assert len({to for to, _ in relays}) == 2
    for _, relay in relays:
        assert (relay.name, decode(relay.inner)) == ("n2", QueryResponse(3, 77, "n1", 0, b"x"))


@pytest.mark.parametrize(
    ("members", "relay_factor", "relays"),
    [(2, 1, 1), (2, 2, 0), (3, 2, 2), (3, 3, 0), (3, 255, 0), (9, 3, 3), (9, 0, 0)],
)
def test_an_answer_is_relayed_only_if_there_are_more_members_than_relays(
    members: int, relay_factor: int, relays: int
) -> None:
    one = OneNode(*[f"n{number}" for number in range(2, members + 1)])
    answer = respond(one, emitted(one, query(relay_factor=relay_factor)), b"x")
    assert [to for to, m in answer if isinstance(m, QueryResponse)] == ["n2"]
    through = [to for to, m in answer if isinstance(m, Relay)]
    assert len(through) == len(set(through)) == relays
    assert "n1" not in through


def test_an_acknowledgement_is_relayed_too() -> None:
    one = OneNode("n2", "n3")
    one.hear_serf(query(relay_factor=1, flags=WANTS_ACK))
    ((_, relay),) = one.take_serf(Relay)
    assert decode(relay.inner) == QueryResponse(3, 77, "n1", IS_ACK, b"")


@pytest.mark.parametrize(("payload", "relayed"), [(900, True), (960, False)])
def test_an_answer_that_is_too_long_to_be_relayed_is_sent_directly_only(
    payload: int, relayed: bool, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", "n3")
    answer = respond(one, emitted(one, query(relay_factor=1)), bytes(payload))
    assert [type(m) for _, m in answer] == [QueryResponse, *[Relay] * relayed]
    assert ("the answer to 'load' is too long to be relayed" in caplog.text) is not relayed


def test_members_that_are_too_old_are_not_asked_to_relay() -> None:
    one = OneNode("n2")
    one.hear(OneNode.alive("n3", vsn=bytes((1, 4, *VSN[2:]))), source="n3")
    answer = respond(one, emitted(one, query(relay_factor=2)), b"x")
    assert [to for to, m in answer if isinstance(m, Relay)] == ["n2"]


def test_an_answer_is_relayed_a_few_times_only_even_if_the_query_requests_more() -> None:
    one = OneNode(*[f"n{number}" for number in range(2, 40)])
    answer = respond(one, emitted(one, query(relay_factor=30)), b"x")
    assert len(answer) == 1 + RELAYS_MAX


def test_during_a_flood_of_queries_answers_are_sent_directly_only(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2", *[f"n{number}" for number in range(3, 20)])
    for number in range(200):
        one.hear_serf(query(ltime=number, id=number, flags=WANTS_ACK, relay_factor=5))
    sent = [m for _, m in one.take_serf(object)]
    assert sum(isinstance(m, Relay) for m in sent) == RELAYS_BURST
    assert sum(isinstance(m, QueryResponse) for m in sent) == 200
    assert "Too many answers to relay to 'n2'" in caplog.text


@pytest.mark.parametrize("source", ["n2", "made-up"])
def test_an_address_that_is_not_the_askers_gets_few_answers_and_no_relays(
    source: str, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", "n3", "n4")
    victim = bytes((192, 0, 2, 1))
    for number in range(100):
        one.hear_serf(
            query(id=number, source_node=source, addr=victim, flags=WANTS_ACK, relay_factor=2)
        )
    sent = [type(m) for _, m in one.take_serf(object)]
    assert sent == [QueryResponse] * int(STRANGERS_BURST)
    assert "192.0.2.1:7946 is not its address as a member" in caplog.text


# Relaying the answers of others.


def test_only_answers_are_relayed_and_only_to_members(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode("n2", "n3")
    answer = encode(QueryResponse(3, 77, "n3", 0, b"x"))
    one.hear_serf(Relay(N2, 7946, "n2", answer), source="n3")
    assert one.take_serf(QueryResponse) == [("n2", QueryResponse(3, 77, "n3", 0, b"x"))]
    for bad in (
        Relay(bytes((10, 0, 0, 99)), 7946, "n2", answer),
        Relay(N2, 53, "n2", answer),
        Relay(N2, 7946, "stranger", answer),
        Relay(N2, 7946, "n2", encode(query())),
        Relay(b"", 7946, "n2", answer),
    ):
        one.hear_serf(bad, source="n3")
    assert one.sent == []
    # They arrive in one moment, so the log has one line about them.
    assert caplog.text.count("refused to relay") == 1


def test_one_short_answer_is_relayed_for_each_packet() -> None:
    one = OneNode("n2", "n3")
    answer, long = (encode(QueryResponse(3, 77, "n3", 0, bytes(size))) for size in (100, 1024))
    one.hear_serf(*[Relay(N2, 7946, "n2", answer)] * 100, source="n3")
    assert len(one.take_serf(QueryResponse)) == 1
    one.hear_serf(Relay(N2, 7946, "n2", long), source="n3")
    assert one.sent == []


# Answering again.


def test_a_query_sent_directly_again_gets_the_same_answer_again_at_most_twice() -> None:
    one = OneNode("n2", "n3")
    answer = respond(one, emitted(one, query(flags=WANTS_ACK, relay_factor=2)), b"x")
    assert len(answer) == 3
    one.hear_serf(query(flags=WANTS_ACK))  # gossip brings copies as well
    assert one.take_serf(object) == []
    for turn in range(4):
        one.hear_serf(query(flags=WANTS_ACK | NO_BROADCAST))
        again = one.take_serf(QueryResponse)
        assert [to for to, _ in again] == ["n2"] * (2 if turn < 2 else 0)
        assert [m.flags for _, m in again] == [IS_ACK, 0][: len(again)]


def test_an_answer_that_took_long_is_sent_again_too() -> None:
    one = OneNode("n2", "n3")
    event = emitted(one, query())
    for _ in range(2):
        one.hear_serf(query(flags=NO_BROADCAST))
    respond(one, event, b"x")
    one.hear_serf(query(flags=NO_BROADCAST))
    assert [m.payload for _, m in one.take_serf(QueryResponse)] == [b"x"]


def test_the_answers_of_the_latest_queries_are_kept_to_be_sent_again() -> None:
    one = OneNode("n2", "n3")
    for number in range(REPEATABLE_MAX + 1):
        one.hear_serf(query(id=number, flags=WANTS_ACK))
    one.sent.clear()
    for number in (0, 1):
        one.hear_serf(query(id=number, flags=WANTS_ACK | NO_BROADCAST))
    assert [m.id for _, m in one.take_serf(QueryResponse)] == [1]
