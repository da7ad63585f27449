"""Queries that can still be answered: which one is displaced when there are too many."""

import pytest

from serfd.protocol.serf.heard_queries import HeardQueries
from serfd.protocol.serf.query_values import HeardQuery
from serfd.protocol.wire.serf_messages import QueryMessage

QUERY = HeardQuery(QueryMessage(1, 1, b"", 0, "n2", (), 0, 0, 1, "q", b""), 1.0)


@pytest.fixture
def heard(monkeypatch) -> HeardQueries:
    monkeypatch.setattr("serfd.protocol.serf.heard_queries.HEARD_MAX", 5)
    monkeypatch.setattr("serfd.protocol.serf.heard_queries.HEARD_EACH_MAX", 3)
    return HeardQueries()


def test_an_askers_oldest_query_is_displaced_by_its_newest(heard) -> None:
    displaced = [heard.add((ltime, 0), QUERY, "a") for ltime in range(5)]
    assert displaced == [None, None, None, (0, 0), (1, 0)]
    assert (len(heard), heard.get((1, 0)), heard.get((4, 0))) == (3, None, QUERY)


def test_if_all_places_are_taken_a_query_of_the_asker_with_the_most_is_displaced(heard) -> None:
    for ltime in range(3):
        heard.add((ltime, 0), QUERY, "greedy")
    assert [heard.add((ltime, 0), QUERY, "b") for ltime in (3, 4)] == [None, None]
    assert heard.add((5, 0), QUERY, "c") == (0, 0)


def test_an_answered_query_is_displaced_first(heard) -> None:
    for ltime in range(3):
        heard.add((ltime, 0), QUERY, "a")
    heard.answered((1, 0))
    heard.answered((7, 0))  # not open any more
    assert heard.add((3, 0), QUERY, "a") == (1, 0)


def test_a_closed_query_leaves_nothing_behind(heard) -> None:
    heard.add((1, 0), QUERY, "a")
    assert [heard.remove((1, 0)), heard.remove((1, 0))] == [True, False]
    assert (len(heard), heard.add((1, 0), QUERY, "a")) == (0, None)
