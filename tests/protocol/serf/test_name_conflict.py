"""Conflicts over names: how they are logged, and how the cluster votes about this node's name."""

from typing import Any

import pytest

from serfd.events import QueryAnswer, QueryDone
from serfd.protocol.effects import Stop
from serfd.protocol.serf.name_conflict import LOG_INTERVAL, QUERY, ConflictVote, NameVerdict, whois
from serfd.protocol.wire.serf_messages import (
    ConflictMember,
    ConflictResponse,
    QueryMessage,
    QueryResponse,
    decode,
    encode,
    encode_tags,
)
from tests.contexts import new_context
from tests.one_node import VSN, OneNode
from tests.protocol.serf.messages import query

OWN, MAPPED, OTHER = (
    bytes((10, 0, 0, 1)),
    b"\0" * 10 + b"\xff\xff" + bytes((10, 0, 0, 1)),
    bytes((10, 0, 0, 9)),
)
"""This node's address, the same in its IPv6 form, and another one."""


def knows(addr: bytes | None, port: int = 7946) -> bytes:
    """The answer of a member that knows n1 at this address, or not at all."""
    if addr is None:
        return encode(ConflictResponse(None))
    return encode(ConflictResponse(ConflictMember("n1", addr, port, {}, 1, VSN)))


# Counting votes.


def vote_in(one: OneNode, verdicts: list[NameVerdict]) -> ConflictVote:
    layer = one.node.layer
    context = new_context(log="test")
    return ConflictVote(context, layer.memberlist.local, layer.members, report=verdicts.append)


@pytest.mark.parametrize(
    ("votes", "verdict", "line"),
    [
        # The claim of one stranger stops no node.
        ([], NameVerdict.KEEP, "Name conflict query got no answers; keeping the name"),
        ([OWN], NameVerdict.KEEP, "majority in name conflict resolution [1 / 1]"),
        ([MAPPED], NameVerdict.KEEP, "majority in name conflict resolution [1 / 1]"),
        ([OTHER], NameVerdict.QUIT, "minority in name conflict resolution, quitting [0 / 1]"),
        (
            [OWN, OTHER],
            NameVerdict.KEEP,
            "tie in name conflict resolution, keeping the name [1 / 2]",
        ),
        ([OWN, OTHER, OTHER], NameVerdict.QUIT, "quitting [1 / 3]"),
        ([OWN, OWN, OTHER], NameVerdict.KEEP, "majority in name conflict resolution [2 / 3]"),
        ([OWN, None, None], NameVerdict.QUIT, "quitting [1 / 3]"),
        ([OWN, OWN, None], NameVerdict.KEEP, "majority in name conflict resolution [2 / 3]"),
        ([b"\1\2\3", OTHER], NameVerdict.QUIT, "quitting [0 / 2]"),
    ],
)
def test_the_majority_decides(
    votes: list[bytes | None], verdict: NameVerdict, line: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    one = OneNode("n2", "n3", "n4")
    verdicts: list[NameVerdict] = []
    vote = vote_in(one, verdicts)
    for number, addr in enumerate(votes, 2):
        vote.answered(QueryAnswer(f"n{number}", knows(addr), is_ack=False))
    vote.answered(QueryAnswer("junk", b"\x06\xc1", is_ack=False))
    vote.answered(QueryAnswer("odd", b"\x01\x80", is_ack=False))
    assert not vote.has_enough
    vote.over(QueryDone(0, len(votes), len(votes)))
    assert verdicts == [verdict]
    assert line in caplog.text


def test_a_vote_of_another_type_is_not_even_decoded(caplog: pytest.LogCaptureFixture) -> None:
    vote_in(OneNode("n2"), []).answered(QueryAnswer("n2", b"\x02junk", is_ack=False))
    assert "query response of 'n2': a Serf message of type 2, which has no place" in caplog.text


def test_members_of_one_host_have_one_vote_together() -> None:
    one = OneNode("n2", "n3", "n4")
    one.hear(*[OneNode.alive("n8", node=f"made-up-{n}", port=n + 1) for n in range(8)])
    verdicts: list[NameVerdict] = []
    vote = vote_in(one, verdicts)
    for n in range(8):
        vote.answered(QueryAnswer(f"made-up-{n}", knows(OTHER), is_ack=False))
    for name in ("n2", "n3"):
        vote.answered(QueryAnswer(name, knows(OWN), is_ack=False))
    vote.answered(QueryAnswer("no-member", knows(OTHER), is_ack=False))
    vote.over(QueryDone(0, 11, 11))
    assert verdicts == [NameVerdict.KEEP]


@pytest.mark.parametrize(
    ("own", "members", "verdict"),
    [
        (1, 4, NameVerdict.QUIT),
        (2, 4, NameVerdict.KEEP),
        (2, 5, NameVerdict.QUIT),
        (3, 5, NameVerdict.KEEP),
    ],
)
def test_the_majority_of_a_hosts_members_decides_about_its_vote(
    own: int, members: int, verdict: NameVerdict
) -> None:
    one = OneNode()
    one.hear(*[OneNode.alive("n2", node=f"m{n}", port=n + 1) for n in range(members)])
    verdicts: list[NameVerdict] = []
    vote = vote_in(one, verdicts)
    for n in range(members):
        vote.answered(QueryAnswer(f"m{n}", knows(OWN if n < own else OTHER), is_ack=False))
    vote.over(QueryDone(0, members, members))
    assert verdicts == [verdict]


def test_a_host_has_no_vote_for_itself() -> None:
    one = OneNode("n2", "n9")
    verdicts: list[NameVerdict] = []
    vote = vote_in(one, verdicts)
    vote.answered(QueryAnswer("n9", knows(OTHER), is_ack=False))
    vote.over(QueryDone(0, 1, 1))
    assert verdicts == [NameVerdict.KEEP]


def test_another_port_is_another_node() -> None:
    one = OneNode("n2")
    verdicts: list[NameVerdict] = []
    vote = vote_in(one, verdicts)
    vote.answered(QueryAnswer("n2", knows(OWN, port=1), is_ack=False))
    vote.over(QueryDone(0, 1, 1))
    assert verdicts == [NameVerdict.QUIT]


# Holding a vote.


def contested(**settings: Any) -> tuple[OneNode, list[QueryMessage]]:
    """A node whose name was contested twice in a moment, and the queries that it sent."""
    one = OneNode("n2", "n3", **settings)
    for _ in range(2):
        one.node.layer.name_contested()
    one.run_until(0.001)
    return one, one.gossiped(QueryMessage)


def hold_vote(one: OneNode, asked: QueryMessage, **addresses: bytes) -> list[Stop]:
    """Answer with the address at which each member knows n1; return how the vote ends."""
    for voter, addr in addresses.items():
        response = QueryResponse(asked.ltime, asked.id, voter, 0, knows(addr))
        one.hear_serf(response, source=voter)
    one.run_until(one.now + 3.0, answering=["n2", "n3"])
    assert one.take_effects(Stop) == []  # it waits for all votes
    one.run_until(one.now + 1.0, answering=["n2", "n3"])
    return one.take_effects(Stop)


def test_a_node_asks_once_and_stops_if_the_majority_knows_another() -> None:
    one, [asked] = contested()
    assert (asked.name, asked.payload, asked.filters) == (QUERY, b"n1", ())
    stop = Stop("another node bears this node's name")
    assert hold_vote(one, asked, n2=OTHER, n3=OTHER) == [stop]


def test_votes_forged_in_the_names_of_members_do_not_replace_the_true_ones() -> None:
    one, [asked] = contested()
    one.hear(*[OneNode.alive(f"n{n}") for n in range(4, 9)])
    for n in range(2, 9):
        forged = QueryResponse(asked.ltime, asked.id, f"n{n}", 0, knows(OTHER))
        one.hear_serf(forged, source="n9")
    assert hold_vote(one, asked, n2=OWN, n3=OWN) == []


def test_a_node_goes_on_if_the_majority_knows_it_and_may_ask_again() -> None:
    one, [asked] = contested()
    assert hold_vote(one, asked, n2=OWN, n3=OWN) == []
    one.sent.clear()
    one.node.layer.name_contested()
    one.run_until(one.now + 0.001)
    assert one.gossiped(QueryMessage) != []


def test_a_node_asks_nobody_if_the_vote_is_disabled() -> None:
    _, asked = contested(disable_name_resolution=True)
    assert asked == []


def test_a_node_that_cannot_hold_a_vote_logs_why(caplog: pytest.LogCaptureFixture) -> None:
    _, asked = contested(protocol=3)
    assert asked == []
    assert "cannot hold a vote over this node's name: Feature not supported" in caplog.text


# Answering.


@pytest.mark.parametrize(("name", "answered"), [(b"n1", False), (b"n2", True), (b"nobody", True)])
def test_a_node_answers_where_it_knows_others_but_not_about_its_own_name(
    name: bytes, *, answered: bool
) -> None:
    one = OneNode("n2")
    one.hear_serf(query(name=QUERY, payload=name))
    responses = one.take_serf(QueryResponse)
    assert len(responses) == answered
    for _, response in responses:
        known = decode(response.payload)
        assert isinstance(known, ConflictResponse)
        assert (known.member is not None) is (name == b"n2")


def test_the_answer_about_a_name_describes_the_member() -> None:
    one = OneNode("n2")
    known = whois(one.node.layer.members.get("n2")).member
    assert known == ConflictMember("n2", bytes((10, 0, 0, 2)), 7946, {}, 1, VSN)
    assert whois(None) == ConflictResponse(None)


@pytest.mark.parametrize("limit", [512, 50])
def test_an_answer_about_a_name_may_be_too_long(
    limit: int, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", query_response_size_limit=limit)
    name = "x" * 255
    meta = encode_tags({"a": "b" * 480}, protocol=5)
    one.hear(OneNode.alive("n3", meta=meta, node=name))
    one.hear_serf(query(name=QUERY, payload=name.encode()))
    assert f"respond to conflict query: response exceeds limit of {limit} bytes" in caplog.text
    assert one.take_serf(QueryResponse) == []


# Logging.


@pytest.mark.parametrize(
    ("name", "level", "line"),
    [
        ("n1", "ERROR", "Node name conflicts with another node at 10.0.0.9:7946. Names must be"),
        ("n2", "WARNING", "Name conflict for 'n2': both 10.0.0.2:7946 and 10.0.0.9:7946 are"),
    ],
)
def test_a_conflict_is_logged_but_not_every_time(
    name: str, level: str, line: str, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2")
    held = one.node.memberlist.table.get(name)
    assert held is not None
    for _ in range(5):
        one.node.layer.name_conflict(held, OneNode.alive("n9", node=name))
    assert [r.levelname for r in caplog.records if line in r.getMessage()] == [level]
    one.run_until(LOG_INTERVAL)
    one.node.wake(LOG_INTERVAL)
    one.node.layer.name_conflict(held, OneNode.alive("n9", node=name))
    assert [r.levelname for r in caplog.records if line in r.getMessage()] == [level] * 2
