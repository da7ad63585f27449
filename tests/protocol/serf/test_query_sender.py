"""Queries that this node asks: what it sends, which answers count, when a query ends."""

import pytest

from serfd.base.errors import CommandError
from serfd.config.durations import Seconds
from serfd.events import QueryAnswer, QueryDone
from serfd.protocol.effects import Answer, Finish
from serfd.protocol.serf.keys import LIST
from serfd.protocol.serf.query_sender import ASKED_AGAIN_MEMBERS
from serfd.protocol.serf.query_values import (
    EVERYBODY,
    QUERIES_OPEN_MAX,
    QUERY_TIMEOUT_MAX,
    QueryParams,
    encode_filters,
)
from serfd.protocol.wire.serf_messages import (
    IS_ACK,
    NO_BROADCAST,
    WANTS_ACK,
    KeyResponse,
    QueryMessage,
    QueryResponse,
    decode,
    encode,
)
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import OneNode
from tests.protocol.serf.messages import query


def ask(one: OneNode, params: QueryParams = EVERYBODY, *, name: str = "load") -> QueryMessage:
    """Ask a query; return what is gossiped. All effects so far are dropped."""
    one.node.query(one.now, name, b"" if name.startswith("_") else b"pp", params)
    one.run_until(one.now + 0.001)
    message, *_ = one.gossiped(QueryMessage)
    one.effects.clear()
    return message


def reply(
    one: OneNode, message: QueryMessage, sender: str, payload: bytes = b"y", *, flags: int = 0
) -> None:
    one.hear_serf(QueryResponse(message.ltime, message.id, sender, flags, payload))


def answers(one: OneNode) -> list[QueryAnswer]:
    return [effect.answer for effect in one.take_effects(Answer)]


# Sending.


def test_a_query_carries_all_its_parameters() -> None:
    one = OneNode("n2", "n3")
    params = QueryParams(
        nodes=["n3"], tags={"role": "db"}, want_ack=True, relay_factor=7, timeout=1.5
    )
    message = ask(one, params)
    assert message == query(
        ltime=1, id=message.id, addr=bytes((10, 0, 0, 1)), source_node="n1",
        filters=encode_filters(params), flags=WANTS_ACK, relay_factor=7, timeout_ns=1_500_000_000,
    )  # fmt: skip


def test_a_query_reaches_this_node_too() -> None:
    one = OneNode()
    one.node.query(0.0, "load", b"pp", EVERYBODY)
    (event,) = one.queries()
    assert (event.name, event.payload, event.source) == ("load", b"pp", "n1")


def test_queries_of_the_same_moment_have_different_times() -> None:
    one = OneNode("n2")
    for name in ("first", "second"):
        one.node.query(0.0, name, b"", EVERYBODY)
    one.run_until(0.001)
    times = {m.name: m.ltime for m in one.gossiped(QueryMessage)}
    assert times == {"first": 1, "second": 2}
    one.effects.clear()
    one.run_until(10.0, answering=["n2"])
    assert one.results() == [QueryDone(acks=0, responses=0, audience=2)] * 2


@pytest.mark.parametrize(("members", "seconds"), [(1, 3.2), (9, 3.2), (10, 6.4), (99, 6.4)])
def test_the_default_timeout_grows_with_the_cluster(members: int, seconds: float) -> None:
    one = OneNode(*[f"n{i}" for i in range(2, members + 1)])
    assert one.node.layer.query_sender.default_timeout == pytest.approx(seconds)
    slow = OneNode(gossip={"gossip_interval": Seconds(0.5)})
    assert slow.node.layer.query_sender.default_timeout == pytest.approx(8.0)


# Refusals.


def test_a_query_that_cannot_be_sent_is_refused_with_the_reason() -> None:
    one = OneNode("n2")
    one.effects.clear()
    one.node.query(0.0, "load", b"x" * 2000, EVERYBODY)
    assert one.refusal() == "query exceeds limit of 1024 bytes"
    one.node.query(0.0, "_serf_x", b"", EVERYBODY)
    assert one.refusal() == "Queries cannot contain the '_serf_' prefix"
    old = OneNode("n2", protocol=3)
    old.effects.clear()
    old.node.query(0.0, "load", b"", EVERYBODY)
    assert old.refusal() == "Feature not supported"


def test_a_query_that_fits_no_packet_is_refused_and_reaches_no_node() -> None:
    one = OneNode("n2", query_size_limit=9216)
    one.effects.clear()
    one.node.query(0.0, "load", bytes(1395), EVERYBODY)
    one.collect()
    effects = list(one.effects)
    assert one.refusal() == "query exceeds limit of 1395 bytes: it fits no packet"
    assert [type(effect) for effect in effects] == [Finish]
    one.node.query(0.0, "load", bytes(1200), EVERYBODY)
    one.run_until(0.01)
    assert [len(m.payload) for m in one.gossiped(QueryMessage)] == [1200]


def test_open_queries_of_this_node_are_limited() -> None:
    one = OneNode("n2")
    one.effects.clear()
    first = one.node.query(0.0, "load", b"", QueryParams(timeout=3600.0))
    for _ in range(QUERIES_OPEN_MAX - 1):
        one.node.query(0.0, "load", b"", QueryParams(timeout=1.0))
    assert one.results() == []
    one.node.query(0.0, "load", b"", EVERYBODY)
    assert one.refusal() == f"{QUERIES_OPEN_MAX} queries are open already; try later"
    # A query that is forgotten makes room for another one, and so does one that has ended.
    assert one.node.forget(0.0, first)
    assert not one.node.forget(0.0, first)
    one.node.query(0.0, "load", b"", QueryParams(timeout=1.0))
    assert one.results() == []
    one.run_until(1.1, answering=["n2"])
    assert one.results() == [QueryDone(acks=0, responses=0, audience=2)] * QUERIES_OPEN_MAX
    one.node.query(one.now, "load", b"", EVERYBODY)
    assert one.results() == []


@pytest.mark.slow
def test_key_changes_do_not_count_among_the_owners_queries() -> None:
    one = OneNode("n2", keys=[bytes(16)])
    for _ in range(QUERIES_OPEN_MAX):
        one.node.query(0.0, "load", b"", QueryParams(timeout=3600.0))
    one.node.change_keys(0.0, LIST)
    one.collect()
    (answer,) = [m for to, m in one.take_serf(QueryResponse) if to == "n1"]
    assert isinstance(decode(answer.payload), KeyResponse)
    one.node.query(0.0, "_serf_ping", b"", EVERYBODY)
    assert isinstance(one.results()[-1], CommandError)  # a ping does


# Answers.


def test_a_query_ends_when_all_have_answered() -> None:
    one = OneNode("n2", "n3")
    message = ask(one)
    assert (message.source_node, message.addr) == ("n1", bytes((10, 0, 0, 1)))
    for sender in ("n2", "n3", "n1"):
        reply(one, message, sender)
    last = one.effects[-1]
    assert isinstance(last, Finish)
    assert last.result == QueryDone(acks=0, responses=3, audience=3)
    assert answers(one) == [QueryAnswer(s, b"y", is_ack=False) for s in ("n2", "n3", "n1")]
    one.run_until(10.0, answering=["n2", "n3"])
    assert one.results() == []


@pytest.mark.parametrize(
    ("name", "params", "ends"),
    [
        ("_serf_ping", QueryParams(want_ack=True), True),
        ("_serf_ping", QueryParams(want_ack=True, wait_all=True), False),
        ("_serf_ping", EVERYBODY, False),
        ("load", QueryParams(want_ack=True), False),
    ],
)
def test_a_ping_ends_when_all_have_acknowledged_it(
    name: str, params: QueryParams, *, ends: bool
) -> None:
    one = OneNode("n2", "n3")
    message = ask(one, params, name=name)
    for sender in ("n1", "n2"):
        reply(one, message, sender, b"", flags=IS_ACK)
    assert not any(isinstance(effect, Finish) for effect in one.effects)
    reply(one, message, "n3", b"", flags=IS_ACK)
    assert one.results() == ([QueryDone(acks=3, responses=0, audience=3)] if ends else [])


@pytest.mark.parametrize(
    ("params", "seconds"),
    [
        (EVERYBODY, 3.2),
        (QueryParams(timeout=1.0), 1.0),
        (QueryParams(timeout=-1.0), 0.0),
        (QueryParams(timeout=1.0, wait_all=True), 1.0),
    ],
)
def test_a_query_that_not_all_answer_ends_at_its_timeout(
    params: QueryParams, seconds: float
) -> None:
    one = OneNode("n2", "n3")
    one.effects.clear()
    one.node.query(0.0, "load", b"", params)
    one.run_until(max(0.0, seconds - 0.01), answering=["n2", "n3"])
    if seconds:
        assert one.results() == []
    one.run_until(seconds + 0.01, answering=["n2", "n3"])
    assert one.results() == [QueryDone(acks=0, responses=0, audience=3)]


def test_a_query_waits_for_a_day_at_most() -> None:
    one = OneNode("n2")
    message = ask(one, QueryParams(timeout=2**63 / 1e9))
    assert message.timeout_ns == QUERY_TIMEOUT_MAX * 1e9
    one.node.wake(QUERY_TIMEOUT_MAX - 1)
    assert one.results() == []
    one.node.wake(QUERY_TIMEOUT_MAX)
    assert one.results() == [QueryDone(0, 0, 2)]


def test_answers_to_other_queries_and_of_strangers_do_not_count() -> None:
    one = OneNode("n2")
    message = ask(one)
    reply(one, message, "stranger")
    reply(one, message._replace(id=message.id ^ 1), "n2")
    reply(one, message._replace(ltime=999), "n2")
    assert answers(one) == []


def test_a_second_answer_does_not_count() -> None:
    one = OneNode("n2", "n3")
    message = ask(one)
    reply(one, message, "n2")
    reply(one, message, "n2", b"again")
    assert [answer.payload for answer in answers(one)] == [b"y"]


def test_only_members_that_match_are_waited_for() -> None:
    one = OneNode("n2", "n3", tags={"role": "web"})
    message = ask(one, QueryParams(nodes=["n3"]))
    reply(one, message, "n3")
    assert one.results() == [QueryDone(acks=0, responses=1, audience=1)]


def test_an_invalid_filter_matches_no_member_but_is_sent() -> None:
    one = OneNode("n2", tags={"role": "web"})
    ask(one, QueryParams(tags={"role": "("}, timeout=0.5))
    one.run_until(0.6, answering=["n2"])
    assert one.results() == [QueryDone(acks=0, responses=0, audience=0)]


def test_a_member_that_fails_is_no_longer_waited_for() -> None:
    one = OneNode("n2", "n3")
    message = ask(one)
    reply(one, message, "n1")
    reply(one, message, "n2")
    assert one.results() == []
    one.hear(Dead(1, "n3", "n2"))
    assert one.results() == [QueryDone(acks=0, responses=2, audience=2)]


def test_a_key_change_does_not_wait_for_a_failed_member() -> None:
    one = OneNode("n2", "n3", keys=[bytes(16)])
    one.hear(Dead(1, "n3", "n2"))
    one.node.change_keys(0.0, LIST)
    one.run_until(0.001)
    message, *_ = one.gossiped(QueryMessage)
    one.effects.clear()
    answer = encode(KeyResponse(result=True, message="", keys=["x"], primary_key="x"))
    for sender in ("n1", "n2"):
        reply(one, message, sender, answer)
    (result,) = one.results()
    assert (result.nodes, result.responses, result.error) == (2, 2, "")


# Forgetting.


def test_a_forgotten_query_has_no_effect_any_more() -> None:
    one = OneNode("n2")
    forgotten = one.node.query(0.0, "load", b"", QueryParams(timeout=5.0))
    other = one.node.query(0.0, "other", b"", QueryParams(timeout=5.0))
    one.run_until(0.5)
    (message,) = [m for m in one.gossiped(QueryMessage) if m.name == "load"]
    one.node.forget(0.5, forgotten)
    one.node.forget(0.5, forgotten)
    one.effects.clear()
    reply(one, message, "n2", b"late")
    one.run_until(6.0)
    found = [e for e in one.effects if isinstance(e, Answer | Finish)]
    assert found == [Finish(other, QueryDone(0, 0, 2))]


def test_a_forgotten_query_can_no_longer_be_answered_here() -> None:
    one = OneNode()
    forgotten = one.node.query(0.0, "load", b"", QueryParams(timeout=5.0))
    (event,) = one.queries()
    one.node.forget(0.5, forgotten)
    one.node.respond(0.5, event, b"x")
    assert one.refusal() == "failed to respond to key query: response is past the deadline"


# Asking again.


def test_members_that_have_not_answered_are_asked_again_twice() -> None:
    one = OneNode("n2", "n3")
    message = ask(one, QueryParams(timeout=3.0))
    reply(one, message, "n3", b"")
    times = []
    while one.now < 2.9:
        one.run_until(one.now + 0.01, answering=["n2", "n3"])
        for to, m in one.take_serf(QueryMessage):
            if m.flags:
                assert (to, m) == ("n2", message._replace(flags=NO_BROADCAST))
                times.append(one.now)
    assert times == pytest.approx([0.75, 1.5], abs=0.02)


@pytest.mark.parametrize(
    ("lateness", "expected"), [(0.0, [0.75, 1.5, 1.875, 2.25, 2.625]), (2.0, [0.75, 1.5])]
)
def test_a_node_that_loses_packets_asks_more_often_unless_it_is_late(lateness, expected) -> None:
    one = OneNode("n2", "n3")
    while not one.node.memberlist.is_lossy:
        one.run_until(one.now + 0.01)
    began = one.now
    one.node.query(began, "load", b"", QueryParams(timeout=3.0))
    times = []
    while one.now < began + 2.9:
        one.run_until(one.now + 0.01, answering=["n2", "n3"])
        one.node.memberlist.lag.note(one.now - lateness)
        times += [
            one.now - began for to, m in one.take_serf(QueryMessage) if m.flags and to == "n2"
        ]
    assert times == pytest.approx(expected, abs=0.02)


def test_of_many_members_some_are_asked_again() -> None:
    count = ASKED_AGAIN_MEMBERS + 20
    one = OneNode(*[f"n{number}" for number in range(2, count + 2)])
    one.node.query(0.0, "load", b"", QueryParams(timeout=20.0))
    one.run_until(1.0)
    asked = [to for to, m in one.take_serf(QueryMessage) if m.flags]
    assert len(asked) == len(set(asked))
    assert ASKED_AGAIN_MEMBERS - 1 <= len(asked) <= ASKED_AGAIN_MEMBERS  # maybe n1 itself
