"""The answers to a query, as a plugin reads them."""

from collections.abc import Coroutine
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from serfd.agent.answers import Answers
from serfd.base.errors import CommandError
from serfd.events import QueryAnswer, QueryDone


def answer(sender: str, *, is_ack: bool = False) -> QueryAnswer:
    return QueryAnswer(sender, b"1", is_ack=is_ack)


def asked(*, acks: bool = False) -> tuple[Answers, Deferred[QueryDone]]:
    """Return the answers of an open query, and the Deferred that fires at its end."""
    answers, query = Answers(acks=acks), Deferred[QueryDone]()
    answers.follow(query)
    return answers, query


def read(answers: Answers) -> tuple[list[str], list[object]]:
    """Start to read; return the senders read so far, and what reading has ended with."""
    senders: list[str] = []
    ended: list[object] = []

    async def go() -> None:
        async for each in answers:
            senders.append(each.sender)

    steps: Coroutine[Any, Any, None] = go()
    _ = Deferred.fromCoroutine(steps).addBoth(ended.append)
    return senders, ended


def test_answers_are_read_as_they_arrive_until_the_query_is_over() -> None:
    answers, query = asked()
    answers.answered(answer("n1"))
    senders, ended = read(answers)
    assert senders == ["n1"]
    answers.answered(answer("n3", is_ack=True))
    answers.answered(answer("n4"))
    assert senders == ["n1", "n4"]
    assert (ended, answers.done) == ([], QueryDone(0, 0, 0))
    query.callback(QueryDone(1, 2, 3))
    assert (ended, answers.done) == ([None], QueryDone(1, 2, 3))


def test_acks_are_read_if_they_were_asked_for() -> None:
    answers, _ = asked(acks=True)
    answers.answered(answer("n1", is_ack=True))
    answers.answered(answer("n1"))
    assert read(answers)[0] == ["n1", "n1"]


def test_answers_that_arrived_before_the_end_are_read_after_it() -> None:
    answers, query = asked()
    answers.answered(answer("n1"))
    query.callback(QueryDone(0, 1, 1))
    assert read(answers) == (["n1"], [None])


def test_a_query_that_cannot_be_sent_raises_where_its_answers_are_read() -> None:
    answers, query = asked()
    query.errback(CommandError("no such luck"))
    senders, (ended,) = read(answers)
    assert senders == []
    assert isinstance(ended, Failure)
    assert isinstance(ended.value, CommandError)


@pytest.mark.parametrize("is_over", [False, True])
def test_reading_can_be_cancelled_and_resumed(*, is_over: bool) -> None:
    answers, query = asked()
    reading = Deferred.fromCoroutine(answers.__anext__())
    ended: list[Any] = []
    _ = reading.addErrback(ended.append)
    reading.cancel()
    assert isinstance(ended[0].value, CancelledError)
    answers.answered(answer("n1"))
    if is_over:
        query.callback(QueryDone(0, 1, 1))
    senders, end = read(answers)
    assert (senders, end) == (["n1"], [None] if is_over else [])


def test_closing_ends_the_query_and_the_reading() -> None:
    answers, query = asked()
    senders, ended = read(answers)
    answers.close()
    assert query.called
    assert (senders, ended) == ([], [None])
    answers.close()


def test_answers_that_were_not_read_are_dropped_by_closing() -> None:
    answers, query = asked()
    answers.answered(answer("n1"))
    query.callback(QueryDone(0, 1, 1))
    answers.close()
    assert read(answers) == ([], [None])


def test_a_with_statement_ends_the_query_when_the_loop_is_left() -> None:
    answers, query = asked()
    answers.answered(answer("n1"))
    answers.answered(answer("n2"))

    async def first() -> str:
        with answers:
            async for each in answers:
                return each.sender
        return ""

    found: list[str] = []
    _ = Deferred.fromCoroutine(first()).addCallback(found.append)
    assert found == ["n1"]
    assert query.called
