"""Queries that can still be answered: which one is displaced when there are too many."""

from serfd.protocol.serf.heard_queries import HeardQueries
from serfd.protocol.serf.query_values import HeardQuery
from serfd.protocol.wire.serf_messages import QueryMessage

QUERY = HeardQuery(QueryMessage(1, 1, b"", 0, "n2", (), 0, 0, 1, "q", b""), 1.0)


def few_places() -> HeardQueries:
    return HeardQueries(queries_max=5, queries_each_max=3)


def test_an_askers_oldest_query_is_displaced_by_its_newest() -> None:
    heard = few_places()
    displaced = [heard.add((ltime, 0), QUERY, "a") for ltime in range(5)]
    assert displaced == [None, None, None, (0, 0), (1, 0)]
    assert (len(heard), heard.get((1, 0)), heard.get((4, 0))) == (3, None, QUERY)


def test_if_all_places_are_taken_a_query_of_the_asker_with_the_most_is_displaced() -> None:
    heard = few_places()
    for ltime in range(3):
        heard.add((ltime, 0), QUERY, "greedy")
    assert [heard.add((ltime, 0), QUERY, "b") for ltime in (3, 4)] == [None, None]
    assert heard.add((5, 0), QUERY, "c") == (0, 0)


def test_an_answered_query_is_displaced_first() -> None:
    heard = few_places()
    for ltime in range(3):
        heard.add((ltime, 0), QUERY, "a")
    heard.answered((1, 0))
    heard.answered((7, 0))  # not open any more
    assert heard.add((3, 0), QUERY, "a") == (1, 0)


def test_a_closed_query_leaves_nothing_behind() -> None:
    heard = few_places()
    heard.add((1, 0), QUERY, "a")
    assert [heard.remove((1, 0)), heard.remove((1, 0))] == [True, False]
    assert (len(heard), heard.add((1, 0), QUERY, "a")) == (0, None)
