"""A member reports a failed handler to an asker that wants it, and to nobody else."""

import pytest

from serfd.protocol.effects import Answer, Finish
from serfd.protocol.serf.query_values import REASON_MAX, QueryFailure, QueryParams
from serfd.protocol.wire.serf_messages import (
    IS_ACK,
    IS_FAILURE,
    NO_BROADCAST,
    WANTS_FAILURES,
    QueryMessage,
    QueryResponse,
    Relay,
    encode,
)
from tests.one_node import OneNode
from tests.protocol.serf.messages import query

FAILURE = IS_ACK | IS_FAILURE
WANTING = query(flags=WANTS_FAILURES)


def hearing(message=WANTING):
    one = OneNode("n2", "n3")
    one.hear_serf(message)
    (event,) = one.queries()
    one.sent.clear()
    return one, event


def fail(one, event, reason="broken"):
    one.node.layer.query_receiver.report_failure(event, reason)
    one.collect()


def respond(one, event, payload):
    one.node.respond(one.now, event, payload)
    one.collect()


def sent(one):
    return [(message.flags, message.payload) for _, message in one.take_serf(QueryResponse)]


def test_only_the_first_failure_is_sent_and_an_answer_may_follow():
    one, event = hearing()
    fail(one, event, "x" * 1000)
    fail(one, event)
    respond(one, event, b"42")
    assert sent(one) == [(FAILURE, b"x" * REASON_MAX), (0, b"42")]


def test_no_failure_follows_an_answer():
    one, event = hearing()
    respond(one, event, b"42")
    fail(one, event)
    assert sent(one) == [(0, b"42")]


def test_no_failure_follows_the_deadline():
    one, event = hearing()
    one.run_until(event.deadline + 0.1)
    fail(one, event)
    assert sent(one) == []


@pytest.mark.parametrize(
    "message",
    [query(), WANTING._replace(source_node="stranger"), WANTING._replace(port=1)],
    ids=["Serf or an older serfd", "no member", "another address"],
)
def test_other_askers_get_nothing(message):
    one, event = hearing(message)
    fail(one, event)
    respond(one, event, bytes(2000))
    assert sent(one) == []


def test_an_answer_that_is_too_large_is_a_failure():
    one, event = hearing()
    respond(one, event, bytes(2000))
    assert sent(one) == [(FAILURE, b"its answer is too large for query_response_size_limit = 1024")]


def test_a_failure_is_relayed_and_repeated_like_an_answer():
    one, event = hearing(WANTING._replace(relay_factor=1))
    fail(one, event)
    assert len(one.take_serf(Relay)) == 1
    one.sent.clear()
    one.hear_serf(query(flags=WANTS_FAILURES | NO_BROADCAST))
    assert sent(one) == [(FAILURE, b"broken")]


def asking(*, want_failures):
    one = OneNode("n2", "n3")
    params = QueryParams(nodes=["n2"], want_failures=want_failures)
    one.node.query(one.now, "load", b"", params)
    one.run_until(one.now + 0.001)
    message, *_ = one.gossiped(QueryMessage)
    one.effects.clear()
    return one, message


def test_asking_for_failures_makes_a_query_no_longer():
    (_, plain), (_, wanting) = asking(want_failures=False), asking(want_failures=True)
    assert (plain.flags, wanting.flags) == (0, WANTS_FAILURES)
    assert len(encode(plain)) == len(encode(wanting))


@pytest.mark.parametrize("is_wanted", [False, True])
def test_a_failure_counts_once_and_as_neither_ack_nor_answer(is_wanted):
    one, message = asking(want_failures=is_wanted)
    failure = QueryResponse(message.ltime, message.id, "n2", FAILURE, b"a\n\xff" + b"x" * 500)
    one.hear_serf(failure, failure)
    failures = [effect.answer for effect in one.take_effects(Answer)]
    assert [(type(each), each.reason) for each in failures] == (
        [(QueryFailure, "a\\n\ufffd" + "x" * (REASON_MAX - 3))] if is_wanted else []
    )
    one.hear_serf(failure._replace(flags=0, payload=b"42"))
    (finish,) = one.take_effects(Finish)
    assert (finish.result.acks, finish.result.responses) == (0, 1)
