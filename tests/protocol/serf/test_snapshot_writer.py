"""Remembering across a restart: what a node writes, and how it continues."""

import pytest

from serfd.events import Query, UserEvent
from serfd.protocol.effects import Address, Emit, WriteSnapshot
from serfd.protocol.serf.lamport import LEAP_MAX
from serfd.protocol.serf.query_values import EVERYBODY
from serfd.protocol.serf.snapshot import COMPACTION_SIZE_MIN, replay
from serfd.protocol.wire.serf_messages import LeaveIntent, QueryMessage, UserEventMessage
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import OneNode
from tests.protocol.serf.messages import query, user_event
from tests.protocol.serf.snapshot_lines import written

# Writing.


def test_members_clocks_and_this_nodes_incarnation_are_written() -> None:
    one = OneNode("n2", "n3", "n4", remembered=[])
    one.hear(Dead(1, "n3", "n2"), Dead(1, "n4", "n4"))
    one.hear_serf(user_event(7), query(ltime=8))
    past = replay(written(one), rejoin_after_leave=False)
    assert past.nodes == {"n1": "10.0.0.1:7946", "n2": "10.0.0.2:7946"}
    assert past.lost == {"n3": "10.0.0.3:7946"}
    assert (past.clock, past.event_clock, past.query_clock, past.incarnation) == (0, 7, 8, 1)


def test_a_member_that_moves_is_written_with_its_new_address() -> None:
    one = OneNode("n2", remembered=[])
    written(one)
    one.hear(OneNode.alive("n2", 2, meta=b"\xff\x81\xa1a\xa1b"))
    assert written(one) == []
    one.hear(Dead(2, "n2", "n2"))
    one.hear(OneNode.alive("n3", 3, node="n2"))
    one.run_until(1.0, answering=["n3"])  # both addresses are asked first
    assert written(one) == ["not-alive: n2", "alive: n2 10.0.0.3:7946"]


def test_a_clock_is_written_before_its_event_is_emitted() -> None:
    one = OneNode("n2", remembered=[])
    one.effects.clear()
    one.hear_serf(user_event(7))
    kinds = [type(e) for e in one.effects if isinstance(e, Emit | WriteSnapshot)]
    assert kinds == [WriteSnapshot, Emit]


def test_without_a_file_nothing_is_written() -> None:
    one = OneNode("n2")
    one.hear_serf(user_event(7))
    assert written(one) == []


def test_nothing_is_written_twice() -> None:
    one = OneNode("n2", remembered=[])
    written(one)
    one.run_until(5.0, answering=["n2"])
    assert written(one) == []


def test_a_file_that_has_grown_long_is_replaced() -> None:
    lines = [f"alive: n2 10.0.0.2:{port}" for port in range(1, 6000)]
    assert sum(len(line) + 1 for line in lines) > COMPACTION_SIZE_MIN
    one = OneNode(remembered=lines, replay_on_join=True)
    (effect,) = one.take_effects(WriteSnapshot)
    assert effect.replace
    assert "alive: n2 10.0.0.2:5999" in effect.lines
    assert len(effect.lines) < 10
    one.hear_serf(query(ltime=7))
    assert [effect.replace for effect in one.take_effects(WriteSnapshot)] == [False]


# Continuing.

PAST = [
    "alive: n1 10.0.0.1:7946",
    "alive: n2 10.0.0.2:7946",
    "alive: n3 10.0.0.3:7946",
    "not-alive: n3",
    "clock: 40",
    "event-clock: 30",
    "query-clock: 20",
    "#incarnation: 9",
]


def test_the_clocks_of_a_restarted_node_are_later_than_all_it_saw_before() -> None:
    one = OneNode(remembered=PAST)
    times = [one.stat(name) for name in ("member_time", "event_time", "query_time")]
    assert times == ["41", "31", "21"]
    assert one.node.memberlist.local.incarnation == 10


def test_events_and_queries_from_before_the_restart_are_not_emitted_again() -> None:
    one = OneNode("n2", remembered=PAST, replay_on_join="restart")
    one.learn_clocks()
    one.hear_serf(user_event(30), user_event(31), query(ltime=20), query(ltime=21))
    emitted = [e.event for e in one.take_effects(Emit)]
    assert [e.ltime for e in emitted if isinstance(e, UserEvent)] == [31]
    assert [e.ltime for e in emitted if isinstance(e, Query)] == [21]


@pytest.mark.parametrize(
    ("later", "held_for"),
    [(user_event(9), 1.0), (user_event(8, coalesce=True), 4.0)],
    ids=["an earlier one is missing", "it may coalesce"],
)
def test_an_event_that_is_held_back_during_a_crash_is_emitted_after_the_restart(
    later: UserEventMessage, held_for: float
) -> None:
    one = OneNode("n2", remembered=[])
    one.hear_serf(user_event(7), later)
    lines = written(one)
    assert replay(lines, rejoin_after_leave=False).event_clock == 7
    again = OneNode("n2", remembered=lines, replay_on_join="restart")
    again.learn_clocks()
    again.hear_serf(user_event(7), later._replace(coalesce=False))
    again.run_until(1.0)
    assert [event.ltime for event in again.user_events()] == [later.ltime]
    # Without a crash, it is emitted soon, and then it is written.
    one.run_until(held_for)
    assert f"event-clock: {later.ltime}" in written(one)


@pytest.mark.parametrize("rejoin", [True, False])
def test_a_node_that_left_rejoins_only_if_configured(
    *, rejoin: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    one = OneNode("n2", remembered=[], rejoin_after_leave=rejoin)
    lines = written(one)
    one.node.leave(0.0)
    farewell = one.take_effects(WriteSnapshot)
    assert [effect.sync for effect in farewell if "leave" in effect.lines] == [True]
    lines += [line for effect in farewell for line in effect.lines]
    again = OneNode(remembered=lines, rejoin_after_leave=rejoin)
    again.run_until(0.0)
    assert [to for _, to in again.connects()] == (["n2"] if rejoin else [])
    assert ("Ignoring previous leave in snapshot" in caplog.text) is rejoin


def test_an_invalid_snapshot_is_logged_and_does_no_harm(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode(remembered=["alive: n2", "clock: x", "nonsense", "alive: n3 nowhere"])
    one.run_until(1.0)
    assert one.statuses() == {"n1": "alive"}
    assert "nonsense" in caplog.text


def test_members_to_rejoin_are_listed_without_this_node_and_failed_ones_first() -> None:
    one = OneNode(
        remembered=[
            "alive: n1 10.0.0.9:7946",
            "alive: former-n1 10.0.0.1:7946",
            "alive: n2 10.0.0.2:7946",
            "alive: n6 [fd00::6]:7946",
            "alive: n7 10.0.0.7:65536",
            "alive: n8 10.0.0.8:x",
            "#lost: n3 10.0.0.3:7946",
        ]
    )
    snapshot = one.node.layer.snapshot
    assert snapshot is not None
    first, *others = snapshot.places_to_rejoin(Address("10.0.0.1", 7946))
    assert first == ("n3", Address("10.0.0.3", 7946))
    assert sorted(others) == [
        ("n2", Address("10.0.0.2", 7946)),
        ("n6", Address("fd00::6", 7946)),
    ]


def test_a_clock_that_is_too_high_is_written_as_high_as_a_restart_accepts() -> None:
    one = OneNode("n2", remembered=[])
    one.hear_serf(user_event(LEAP_MAX))
    one.hear_serf(user_event(LEAP_MAX + 9))
    lines = written(one)
    assert replay(lines, rejoin_after_leave=False).warnings == []
    again = OneNode("n2", remembered=lines)
    again.effects.clear()
    again.hear_serf(user_event(LEAP_MAX))
    assert again.take_effects(Emit) == []


@pytest.mark.parametrize("clock", [LEAP_MAX, 2**64 - 2, 2**64 - 1])
def test_with_a_clock_at_its_end_in_the_snapshot_other_nodes_accept_this_nodes_messages(
    clock: int,
) -> None:
    lines = [f"{word}: {clock}" for word in ("clock", "event-clock", "query-clock")]
    one = OneNode("n2", remembered=lines)
    one.node.force_leave(0.0, "n3")
    one.node.user_event(0.0, "deploy", b"", coalesce=False)
    one.node.query(0.0, "load", b"", EVERYBODY)
    one.run_until(1.0)
    kinds = {type(message) for message in one.gossiped(object)}
    assert kinds >= {LeaveIntent, UserEventMessage, QueryMessage}
    assert one.state().ltime > 0
