"""The audits of moves, drains and groups complain about wrong records."""

from types import SimpleNamespace

import pytest

from serfd.sim.process import Happening
from serfd.sim.truth import Shares, Truth
from tests.sweep import operators
from tests.sweep.audits import Span
from tests.sweep.mishaps import DRAINED, MAINTENANCE, Mishap


def complaints(mishaps=(), programs=(), rushes=(), history=(), shares=None, **records):
    """a holds from 10 to 51; `gained` takes its first second, and `lost` its last."""
    fleet = SimpleNamespace(
        now=100,
        programs=[Span("a", "gained", 10, 11), Span("a", "lost", 50, 51), *programs],
        mishaps=SimpleNamespace(all=mishaps, rushes=rushes),
        happened=lambda what, about: [one for one in history if one.what == what],
        **{"moved": [], "followings": [], "holdings": [Span("a", "db", 10, 51)]} | records,
    )
    found = operators.complaints(fleet, Truth(history), shares or Shares())
    return [what.partition(":")[0] for _, what in found]


@pytest.mark.parametrize(("target", "expected"), [("a", []), ("b", ["false success"])])
def test_the_target_of_a_successful_move_holds(target, expected):
    assert complaints(moved=[Span(target, "move", 9, 11)]) == expected


@pytest.mark.parametrize(("since", "expected"), [(20, []), (5, ["drained holder"])])
def test_a_drained_machine_starts_nothing(since, expected):
    assert complaints([Mishap(MAINTENANCE, "a", since, about=DRAINED)]) == expected


@pytest.mark.parametrize(
    ("who", "reloads_at", "is_wrong"), [("a", 50, False), ("a", 52, True), ("b", 50, True)]
)
def test_a_drained_holder_starts_again_only_what_a_reload_has_stopped(who, reloads_at, is_wrong):
    found = complaints(
        [Mishap(MAINTENANCE, who, 20, about=DRAINED)],
        history=[Happening(reloads_at, who, "reloads", "owner")],
        holdings=[Span("a", "db", 10, 51), Span(who, "db", 53, 60)],
    )
    assert found == (["drained holder"] if is_wrong else [])


@pytest.mark.parametrize(
    ("who", "since", "until", "is_wrong"),
    [("a", 11, 50, False), ("b", 11, 50, True), ("a", 10.5, 50, True), ("a", 11, 50.5, True)],
)
def test_a_follower_runs_only_while_its_leader_has_started(who, since, until, is_wrong):
    found = complaints(followings=[Span(who, "ip", since, until)])
    assert found == (["wrong order"] if is_wrong else [])


@pytest.mark.parametrize(
    ("who", "what", "since", "is_wrong"),
    [("a", "gained", 50.5, True), ("a", "gained", 51, False), ("b", "gained", 50.5, False),
     ("a", "up", 50.5, False)],
)  # fmt: skip
def test_the_programs_of_a_resource_follow_each_other(who, what, since, is_wrong):
    found = complaints(programs=[Span(who, what, since, 60)])
    assert found == (["two programs"] if is_wrong else [])


@pytest.mark.parametrize(
    ("until", "is_in_rush", "is_wrong"), [(53, True, False), (70, True, True), (70, False, False)]
)
def test_concurrent_drains_leave_a_holder_unless_one_is_forced(until, is_in_rush, is_wrong):
    drain = Mishap(MAINTENANCE, "b", 50, about=DRAINED, is_in_rush=is_in_rush)
    found = complaints([drain], rushes=[Span("", "drains", 49, until)])
    assert found == (["drained away"] if is_wrong else [])


def test_the_time_after_a_crash_does_not_count_as_examined():
    drain = Mishap(MAINTENANCE, "a", 20, 60, about=DRAINED, is_in_rush=True)
    complaints(
        [drain], rushes=[Span("", "drains", 20, 60)], followings=[Span("a", "ip", 11, 50)],
        history=[Happening(30, "a", "crashed", "")], shares=(shares := Shares()),
    )  # fmt: skip
    assert {it.partition(":")[0]: (shares.judged[it], n) for it, n in shares.cases.items()} == {
        "seconds of a drain": (9, 40),
        "seconds of concurrent drains": (10, 40),
        "seconds of a follower": (19, 39),
        "seconds of a resource's programs": (2, 2),
    }
