import pytest

from serfd.client.values import (
    Answer,
    Coordinate,
    Dropped,
    Keys,
    Member,
    MemberEvent,
    Plugin,
    Query,
    UserEvent,
    event,
)
from tests.fake_agent import member


@pytest.mark.parametrize(
    ("addr", "address"),
    [
        (b"\x0a\0\0\x07", "10.0.0.7"),
        (bytes(10) + b"\xff\xff\x0a\0\0\x07", "10.0.0.7"),
        (b"\xfd" + bytes(14) + b"\x07", "fd00::7"),
        ("\x0a\0\0\x07", "10.0.0.7"),
        (None, ""),
        (b"1", ""),
    ],
)
def test_the_address_is_readable(addr: object, address: str) -> None:
    assert Member({"Name": "n1", "Addr": addr}).address == address


def test_values_compare_and_print_by_their_attributes() -> None:
    assert Member(member("n1", role="web")) == Member(member("n1", role="web"))
    assert Member(member("n1", role="web")) != Member(member("n1", role="db"))
    assert Dropped(5) != 5
    assert repr(Dropped(5)) == "Dropped(count=5)"


def test_records_become_events() -> None:
    changed = event({"Event": "member-join", "Members": [member("n1")]}, None)
    assert isinstance(changed, MemberEvent)
    assert (changed.kind, changed.members[0].name) == ("member-join", "n1")
    sent = event({"Event": "user", "Name": "deploy", "Payload": "v\udcff", "Coalesce": True}, None)
    assert isinstance(sent, UserEvent)
    assert (sent.payload, sent.coalesce) == (b"v\xff", True)
    asked = event({"Event": "query", "Name": "load", "ID": 7, "Payload": None}, "here")
    assert isinstance(asked, Query)
    assert (asked.payload, asked.number, asked.connection) == (b"", 7, "here")


def test_fields_that_an_agent_leaves_out_have_zero_values() -> None:
    empty = Keys({})
    assert (empty.keys, empty.messages, empty.nodes, empty.errors) == ({}, {}, 0, 0)
    answer = Answer({"Type": "response", "From": "n1"})
    assert (answer.payload, answer.is_ack) == (b"", False)


def test_the_distance_is_a_round_trip_time() -> None:
    # The agent's own function is compared in tests/ctl/commands/test_members.py.
    here, there = (
        Coordinate({"Vec": [x, 0.0], "Height": 0.001, "Adjustment": 0.0, "Error": 1.5})
        for x in (0.0, 0.02)
    )
    assert here.distance(there) == pytest.approx(0.022)


def test_a_plugin_has_its_state() -> None:
    fields = {"Name": "http", "State": "running", "Source": "", "Calls": 3, "Errors": 0}
    assert Plugin({**fields, "LastError": ""}).state == "running"
