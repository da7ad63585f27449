"""The lines of a snapshot: what each means, when each is written, and which are invalid."""

from itertools import chain
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.protocol.gossip.incarnations import NEWCOMER_MAX
from serfd.protocol.serf.lamport import LEAP_MAX
from serfd.protocol.serf.snapshot import (
    COMPACTION_SIZE_MIN,
    WARNINGS_MAX,
    Remembered,
    Snapshot,
    replay,
)
from serfd.protocol.wire.swim_messages import NAME_SIZE_MAX

NOTHING = replay([], rejoin_after_leave=False)


def fresh(*, rejoin_after_leave: bool = False) -> Snapshot:
    return Snapshot(NOTHING, rejoin_after_leave=rejoin_after_leave)


def again(lines: list[str]) -> Remembered:
    return replay(lines, rejoin_after_leave=False)


def state(remembered: Remembered) -> tuple[object, ...]:
    """All of it but how it was written."""
    return remembered._replace(size=0, warnings=[])


def test_without_lines_nothing_is_remembered() -> None:
    assert Remembered({}, {}, 0, 0, 0, 0, leave_ignored=False, size=0, warnings=[]) == NOTHING


@pytest.mark.parametrize(
    ("lines", "nodes"),
    [
        (["alive: n1 10.0.0.1:7946"], {"n1": "10.0.0.1:7946"}),
        (["alive: n1 [fd00::1]:7946"], {"n1": "[fd00::1]:7946"}),
        (["alive: the first one 10.0.0.1:7946"], {"the first one": "10.0.0.1:7946"}),
        (["alive: a: b 10.0.0.1:7946"], {"a: b": "10.0.0.1:7946"}),
        (["alive:  10.0.0.1:7946"], {"": "10.0.0.1:7946"}),
        (["alive: n1 10.0.0.1:1", "alive: n1 10.0.0.1:2"], {"n1": "10.0.0.1:2"}),
        (["alive: n1 10.0.0.1:1", "not-alive: n1"], {}),
        (["alive: n 1 10.0.0.1:1", "not-alive: n 1"], {}),
        (["alive: n1 10.0.0.1:1", "not-alive: n2"], {"n1": "10.0.0.1:1"}),
        (["not-alive: n1", "alive: n1 10.0.0.1:1"], {"n1": "10.0.0.1:1"}),
        (["coordinate: {}", "# n1", "#", "#alive: n1 10.0.0.1:1"], {}),
    ],
)
def test_lines_tell_which_members_were_alive(lines: list[str], nodes: dict[str, str]) -> None:
    remembered = again(lines)
    assert remembered.nodes == nodes
    assert remembered.warnings == []


@pytest.mark.parametrize(
    ("lines", "times"),
    [
        (["clock: 7"], (7, 0, 0, 0)),
        (["event-clock: 7"], (0, 7, 0, 0)),
        (["query-clock: 7"], (0, 0, 7, 0)),
        (["#incarnation: 7"], (0, 0, 0, 7)),
        # The last one holds, even if it is lower.
        (["clock: 7", "clock: 3", "event-clock: 2"], (3, 2, 0, 0)),
        ([f"clock: {LEAP_MAX}", f"#incarnation: {NEWCOMER_MAX}"], (LEAP_MAX, 0, 0, NEWCOMER_MAX)),
    ],
)
def test_lines_tell_the_clocks(lines: list[str], times: tuple[int, ...]) -> None:
    remembered = again(lines)
    assert (
        remembered.clock,
        remembered.event_clock,
        remembered.query_clock,
        remembered.incarnation,
    ) == times
    assert remembered.warnings == []


LIFE = ["alive: n1 10.0.0.1:1", "clock: 5", "event-clock: 6", "query-clock: 7", "#incarnation: 8"]


def test_a_leave_erases_members_and_clocks_but_not_the_incarnation() -> None:
    remembered = replay([*LIFE, "leave"], rejoin_after_leave=False)
    assert (remembered.nodes, remembered.lost) == ({}, {})
    assert (remembered.clock, remembered.event_clock, remembered.query_clock) == (0, 0, 0)
    assert remembered.incarnation == 8
    assert not remembered.leave_ignored
    assert remembered.warnings == []


def test_lines_after_a_leave_count() -> None:
    remembered = replay(
        [*LIFE, "leave", "alive: n2 10.0.0.2:1", "clock: 9"], rejoin_after_leave=False
    )
    assert remembered.nodes == {"n2": "10.0.0.2:1"}
    assert (remembered.clock, remembered.event_clock) == (9, 0)


@pytest.mark.parametrize("has_left", [True, False])
def test_a_node_that_is_to_rejoin_remembers_everything_even_after_a_leave(has_left: bool) -> None:
    remembered = replay([*LIFE, "leave"] if has_left else LIFE, rejoin_after_leave=True)
    assert remembered.nodes == {"n1": "10.0.0.1:1"}
    assert (remembered.clock, remembered.event_clock, remembered.query_clock) == (5, 6, 7)
    assert remembered.incarnation == 8
    assert remembered.leave_ignored is has_left
    assert remembered.warnings == []


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("alive: n1", "Failed to parse address: alive: n1"),
        ("alive: ", "Failed to parse address: alive: "),
        ("clock: ", "Failed to convert clock time: clock: "),
        ("clock: 1.5", "Failed to convert clock time: clock: 1.5"),
        ("clock: -1", "Failed to convert clock time: clock: -1"),
        ("clock: +1", "Failed to convert clock time: clock: +1"),
        ("clock: 1_0", "Failed to convert clock time: clock: 1_0"),
        ("clock:  1", "Failed to convert clock time: clock:  1"),
        ("clock: ٣", "Failed to convert clock time: clock: ٣"),
        (
            "clock: 9223372036854775808",
            "Failed to convert clock time: clock: 9223372036854775808",
        ),
        ("event-clock: x", "Failed to convert event clock time: event-clock: x"),
        ("query-clock: 0x1", "Failed to convert query clock time: query-clock: 0x1"),
        ("#incarnation: 4294967295", "Failed to convert incarnation: #incarnation: 4294967295"),
        ("", "Unrecognized snapshot line: "),
        ("alive", "Unrecognized snapshot line: alive"),
        ("alive:n1 10.0.0.1:1", "Unrecognized snapshot line: alive:n1 10.0.0.1:1"),
        ("clock", "Unrecognized snapshot line: clock"),
        ("leave: ", "Unrecognized snapshot line: leave: "),
        ("leave ", "Unrecognized snapshot line: leave "),
        ("Leave", "Unrecognized snapshot line: Leave"),
        # Zero bytes stand for lost content, so the rest of the line means nothing.
        ("\0\0clock: 5", r"Unrecognized snapshot line: '\x00\x00clock: 5'"),
        ("alive: n\0 10.0.0.1:1", r"Unrecognized snapshot line: 'alive: n\x00 10.0.0.1:1'"),
        ("not-alive: n1\0", r"Unrecognized snapshot line: 'not-alive: n1\x00'"),
        ("\x1b[2J\udcff", r"Unrecognized snapshot line: '\x1b[2J\udcff'"),
        ("x" * 5000, f"Unrecognized snapshot line: {'x' * 200}..."),
        ("clock: " + "1" * 5000, f"Failed to convert clock time: clock: {'1' * 193}..."),
    ],
)
def test_an_invalid_line_is_reported_and_changes_nothing(line: str, warning: str) -> None:
    remembered = again([*LIFE, line])
    assert state(remembered) == state(again(LIFE))
    assert remembered.warnings == [warning]


def test_a_file_of_garbage_does_not_fill_the_log() -> None:
    remembered = again(["garbage"] * 100_000)
    assert len(remembered.warnings) == WARNINGS_MAX + 1
    assert remembered.warnings[-1] == f"{100_000 - WARNINGS_MAX} more broken snapshot lines"


def test_members_are_limited(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.serf.snapshot.MEMBERS_MAX", 2)
    lines = [f"alive: n{number} 10.0.0.{number}:1" for number in (1, 2, 3)]
    lines.append("alive: n1 10.0.0.9:1")
    remembered = replay(lines, rejoin_after_leave=False)
    assert remembered.nodes == {"n1": "10.0.0.9:1", "n2": "10.0.0.2:1"}
    assert remembered.warnings == ["More than 2 nodes in the snapshot: alive: n3 10.0.0.3:1"]
    written = Snapshot(remembered, rejoin_after_leave=False)
    assert written.member_joined("n3", "10.0.0.3:1") == []
    assert written.member_joined("n2", "10.0.0.8:1") == ["alive: n2 10.0.0.8:1"]


def test_the_size_is_counted_in_bytes_of_the_file() -> None:
    assert again(["#é", "", "\udcff"]).warnings != []
    assert again(["#é", "", "\udcff"]).size == len(b"#\xc3\xa9\n\n\xff\n")


def test_changes_become_lines() -> None:
    written = fresh()
    assert written.member_joined("n1", "10.0.0.1:7946") == ["alive: n1 10.0.0.1:7946"]
    assert written.member_joined("the n2", "[fd00::2]:7946") == ["alive: the n2 [fd00::2]:7946"]
    assert written.member_left("n1") == ["not-alive: n1"]
    assert written.clocks(member=1, event=0, query=0) == ["clock: 1"]
    assert written.clocks(member=3, event=5, query=4) == [
        "clock: 3",
        "event-clock: 5",
        "query-clock: 4",
    ]
    assert written.incarnation(2) == ["#incarnation: 2"]
    assert written.left() == ["leave"]


def test_a_failed_member_is_remembered_until_it_is_back_or_is_leaving_or_left() -> None:
    written = fresh()
    for name in ("n1", "the n2", "n3"):
        written.member_joined(name, "10.0.0.1:7946")
    lines = ["alive: n1 10.0.0.1:7946", "alive: the n2 10.0.0.1:7946", "alive: n3 10.0.0.1:7946"]
    failed = ["not-alive: the n2", "#lost: the n2 10.0.0.1:7946"]
    assert written.member_failed("the n2") == failed
    lines += failed + written.member_failed("n3")
    assert again(lines).lost == {"the n2": "10.0.0.1:7946", "n3": "10.0.0.1:7946"}
    assert again(lines).nodes == {"n1": "10.0.0.1:7946"}
    assert written.member_left("the n2") == ["#found: the n2"]
    assert again([*lines, "#found: the n2"]).lost == {"n3": "10.0.0.1:7946"}
    assert again([*lines, "alive: n3 10.0.0.3:7946"]).lost == {"the n2": "10.0.0.1:7946"}
    assert again(written.compacted()).lost == {"n3": "10.0.0.1:7946"}
    assert again([*lines, "leave"]).lost == {}


def test_of_too_many_failed_members_those_that_failed_first_are_forgotten(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.serf.snapshot.LOST_MAX", 2)
    written = Snapshot(NOTHING, rejoin_after_leave=False)
    lines: list[str] = []
    for name in ("n1", "n2", "n3"):
        lines += written.member_joined(name, "10.0.0.1:1") + written.member_failed(name)
    assert list(replay(lines, rejoin_after_leave=False).lost) == ["n2", "n3"]
    assert list(again(written.compacted()).lost) == ["n2", "n3"]


def test_a_known_fact_is_not_repeated() -> None:
    written = Snapshot(again(LIFE), rejoin_after_leave=False)
    assert written.member_joined("n1", "10.0.0.1:1") == []
    assert written.member_left("n2") == []
    assert written.member_failed("n2") == []
    assert written.clocks(member=5, event=5, query=7) == []
    assert written.incarnation(8) == []
    assert written.member_joined("n1", "10.0.0.1:2") == ["alive: n1 10.0.0.1:2"]
    assert written.clocks(member=5, event=7, query=7) == ["event-clock: 7"]
    assert written.incarnation(9) == ["#incarnation: 9"]


def test_after_the_leave_only_clocks_are_written() -> None:
    written = Snapshot(again(LIFE), rejoin_after_leave=False)
    written.left()
    assert written.member_joined("n2", "10.0.0.2:1") == []
    assert written.member_left("n1") == []
    assert written.member_failed("n1") == []
    assert written.clocks(member=6, event=6, query=7) == ["clock: 6"]


@pytest.mark.parametrize("rejoin_after_leave", [False, True])
def test_a_compaction_after_the_leave_keeps_the_members_only_of_a_node_that_is_to_rejoin(
    rejoin_after_leave: bool,
) -> None:
    written = Snapshot(again(LIFE), rejoin_after_leave=rejoin_after_leave)
    written.left()
    nodes = {"n1": "10.0.0.1:1"} if rejoin_after_leave else {}
    assert again(written.compacted()).nodes == nodes


@pytest.mark.parametrize("character", ["\n", "\r", "\0", "\t", "\x1b", "\x7f"])
def test_a_name_with_control_characters_is_not_written(character: str) -> None:
    written = fresh()
    name = f"evil{character}alive: forged"
    assert written.member_joined(name, "10.0.0.1:1") == []
    assert written.member_failed(name) == []
    assert written.member_left(name) == []
    assert again(written.compacted()).nodes == {}


@pytest.mark.parametrize(("size", "fits"), [(NAME_SIZE_MAX, True), (NAME_SIZE_MAX + 2, False)])
def test_the_length_of_a_name_is_limited(size: int, fits: bool) -> None:
    assert bool(fresh().member_joined("é" * (size // 2), "10.0.0.1:1")) is fits


ADDRESSES = st.sampled_from(["10.0.0.1:7946", "[fd00::1]:7946", "10.0.0.2:1"])
NAMES = st.one_of(
    st.sampled_from(["n1", "n2", "the n3", "a: b", " n", "n ", "", "leave", "# n", "x\ny", "x\0"]),
    st.binary(max_size=12).map(lambda name: name.decode("utf-8", "surrogateescape")),
)
TIMES = st.integers(0, LEAP_MAX)
CHANGES = st.one_of(
    st.tuples(st.just("joined"), NAMES, ADDRESSES),
    st.tuples(st.just("left"), NAMES),
    st.tuples(st.just("failed"), NAMES),
    st.tuples(st.just("clocks"), TIMES, TIMES, TIMES),
    st.tuples(st.just("incarnation"), st.integers(0, NEWCOMER_MAX)),
    st.tuples(st.just("compact")),
    st.tuples(st.just("restart")),
)


@given(st.lists(CHANGES, max_size=30), st.booleans())
def test_replay_returns_what_was_written(changes: list[tuple[Any, ...]], leaves: bool) -> None:
    written = fresh()
    lines: list[str] = []
    nodes: dict[str, str] = {}
    lost: dict[str, str] = {}
    times = [0, 0, 0]
    incarnation = 0
    for change in changes:
        what: str = change[0]
        values = change[1:]
        match what:
            case "joined":
                name, address = values
                lines += written.member_joined(name, address)
                if not any(character < " " or character == "\x7f" for character in name):
                    nodes[name] = address
                    lost.pop(name, None)
            case "left":
                lines += written.member_left(*values)
                nodes.pop(values[0], None)
                lost.pop(values[0], None)
            case "failed":
                lines += written.member_failed(*values)
                if values[0] in nodes:
                    lost[values[0]] = nodes.pop(values[0])
            case "clocks":
                lines += written.clocks(member=values[0], event=values[1], query=values[2])
                times = [max(pair) for pair in zip(times, values, strict=True)]
            case "incarnation":
                lines += written.incarnation(*values)
                incarnation = max(incarnation, *values)
            case "compact":
                lines = written.compacted()
            case _:
                assert what == "restart"
                written = Snapshot(again(lines), rejoin_after_leave=False)
    has_left_others = leaves and len(nodes) + len(lost) > 1
    if leaves:
        lines += written.left()
        nodes, lost, times = {}, {}, [0, 0, 0]
    # Through a file and back.
    text = "".join(f"{line}\n" for line in lines).encode("utf-8", "surrogateescape")
    read = text.decode("utf-8", "surrogateescape").split("\n")[:-1]
    remembered = again(read)
    clock, event_clock, query_clock = times
    assert remembered == Remembered(
        nodes, lost, clock, event_clock, query_clock, incarnation,
        leave_ignored=False, size=len(text), warnings=[], has_left_others=has_left_others,
    )  # fmt: skip


@given(st.lists(st.text(st.characters(exclude_characters="\n")), max_size=10))
def test_replay_accepts_any_lines(lines: list[str]) -> None:
    lines = [line.encode("utf-8", "replace").decode() for line in lines]
    for rejoin_after_leave in (False, True):
        remembered = replay(chain(LIFE, lines), rejoin_after_leave=rejoin_after_leave)
        assert remembered.incarnation == 8
        assert len(remembered.warnings) <= len(lines)


@pytest.mark.parametrize(
    ("nodes", "size", "due"),
    [
        (0, COMPACTION_SIZE_MIN, False),
        (0, COMPACTION_SIZE_MIN + 1, True),
        (512, 2 * 128 * 512, False),
        (512, 2 * 128 * 512 + 1, True),
        (2000, COMPACTION_SIZE_MIN + 1, False),
        (2000, 2 * 128 * 2000, False),
        (2000, 2 * 128 * 2000 + 1, True),
    ],
)
def test_a_file_is_compacted_when_it_exceeds_serfs_limits(nodes: int, size: int, due: bool) -> None:
    known = {f"n{number}": "10.0.0.1:1" for number in range(nodes)}
    written = Snapshot(NOTHING._replace(nodes=known, size=size), rejoin_after_leave=False)
    assert written.is_compaction_due is due


def test_a_compaction_is_due_once_enough_lines_were_appended() -> None:
    written = fresh()
    size = 0
    for number in range(20_000):
        assert not written.is_compaction_due
        size += sum(len(line) + 1 for line in written.member_joined("n1", f"10.0.0.1:{number}"))
        assert written.is_compaction_due is (size > COMPACTION_SIZE_MIN)
        if written.is_compaction_due:
            break
    assert written.compacted() == [
        f"alive: n1 10.0.0.1:{number}",
        "clock: 0",
        "event-clock: 0",
        "query-clock: 0",
        "#incarnation: 0",
    ]
    assert not written.is_compaction_due


def test_with_long_names_not_every_line_makes_a_compaction_due() -> None:
    written = fresh()
    for number in range(1000):
        written.member_joined(f"{number:0255}", "10.0.0.1:1")
    assert written.is_compaction_due
    lines = written.compacted()
    assert sum(map(len, lines)) > 2 * 128 * 1000
    assert not written.is_compaction_due
    for number in range(900):
        written.member_joined(f"{number:0255}", "10.0.0.1:2")
    assert not written.is_compaction_due
    for number in range(900):
        written.member_joined(f"{number:0255}", "10.0.0.1:3")
    assert written.is_compaction_due


def test_an_incarnation_that_is_too_high_is_written_as_high_as_replay_accepts() -> None:
    assert fresh().incarnation(2**32 - 1) == [f"#incarnation: {NEWCOMER_MAX}"]


@pytest.mark.parametrize("rejoin_after_leave", [False, True])
def test_a_compaction_after_the_leave_keeps_failed_members_only_for_a_rejoin(
    rejoin_after_leave: bool,
) -> None:
    lost = {"n3": "10.0.0.3:1"}
    written = Snapshot(NOTHING._replace(lost=lost), rejoin_after_leave=rejoin_after_leave)
    written.left()
    assert again(written.compacted()).lost == (lost if rejoin_after_leave else {})
