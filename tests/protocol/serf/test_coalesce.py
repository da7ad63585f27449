"""Coalescing: what is held back, for how long, and what is emitted in the end."""

import pytest
from msgspec.structs import replace

from serfd.events import Member, MemberEvent, MemberEventKind, Service, Status, UserEvent
from serfd.protocol.serf.coalesce import CoalesceWindow, MemberCoalescer, UserCoalescer
from tests.one_node import VSN

JOIN, FAILED, UPDATE, REAP = (
    MemberEventKind.JOIN,
    MemberEventKind.FAILED,
    MemberEventKind.UPDATE,
    MemberEventKind.REAP,
)


def member(name: str, role: str = "") -> Member:
    return Member(name, b"\x7f\0\0\1", 1, {"role": role}, Status.ALIVE, VSN)


def change(kind: MemberEventKind, *names: str) -> MemberEvent:
    members = tuple(map(member, names))
    return MemberEvent(kind, members, members if kind is UPDATE else ())


def event(name: str, ltime: int, payload: bytes = b"") -> UserEvent:
    return UserEvent(ltime, name, payload, coalesce=True)


@pytest.mark.parametrize(
    ("times", "due"),
    [((0.0,), 1.0), ((0.0, 0.5), 1.5), ((0.0, 0.9, 1.8, 2.5), 3.0), ((0.0, 2.9), 3.0)],
)
def test_the_window_ends_when_it_is_quiet_or_at_the_end_of_the_period(
    times: tuple[float, ...], due: float
) -> None:
    window = CoalesceWindow(3.0, 1.0)
    assert window.due is None
    for now in times:
        window.extend(now)
    assert window.due == due
    window.close()
    assert window.due is None


def test_of_each_name_the_newest_event_is_emitted_in_lamport_order() -> None:
    coalescer = UserCoalescer(3.0, 1.0)
    for one in (event("a", 1), event("b", 2), event("a", 4), event("a", 3)):
        assert coalescer.take(one, 0.0)
    assert coalescer.flush() == [event("b", 2), event("a", 4)]
    assert coalescer.flush() == []


def test_events_of_the_same_time_are_all_emitted() -> None:
    coalescer = UserCoalescer(3.0, 1.0)
    coalescer.take(event("a", 4, b"x"), 0.0)
    coalescer.take(event("a", 4, b"y"), 0.0)
    assert coalescer.flush() == [event("a", 4, b"x"), event("a", 4, b"y")]


@pytest.mark.parametrize(("period", "may"), [(0.0, True), (3.0, False)])
def test_an_event_that_must_not_wait_is_not_held_back(period: float, *, may: bool) -> None:
    assert not UserCoalescer(period, 1.0).take(UserEvent(1, "a", b"", coalesce=may), 0.0)


def test_of_each_member_the_last_change_is_emitted_grouped_by_kind() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    for kind, name in ((JOIN, "a"), (FAILED, "b"), (FAILED, "a"), (JOIN, "c"), (JOIN, "b")):
        assert coalescer.take(change(kind, name), 0.0)
    assert coalescer.flush() == [
        change(FAILED, "a"),
        change(JOIN, "b", "c"),
    ]


def test_a_change_that_was_emitted_last_is_not_emitted_again() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    coalescer.take(change(JOIN, "a"), 0.0)
    coalescer.flush()
    coalescer.take(change(FAILED, "a"), 1.0)
    coalescer.take(change(JOIN, "a"), 1.0)
    assert coalescer.flush() == []


def test_an_update_does_not_hide_the_join_before_it() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    coalescer.take(change(JOIN, "a"), 0.0)
    coalescer.take(MemberEvent(UPDATE, (member("a", "db"),), (member("a"),)), 0.0)
    assert coalescer.flush() == [MemberEvent(JOIN, (member("a", "db"),))]


def test_a_member_that_fails_and_is_back_with_other_tags_is_reported_as_updated() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    coalescer.take(change(JOIN, "a"), 0.0)
    coalescer.flush()
    coalescer.take(change(FAILED, "a"), 1.0)
    coalescer.take(MemberEvent(JOIN, (member("a", "db"),)), 1.0)
    assert coalescer.flush() == [MemberEvent(UPDATE, (member("a", "db"),), (member("a"),))]


def test_each_update_is_emitted_once() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    for _ in range(2):
        coalescer.take(change(UPDATE, "a"), 0.0)
        assert coalescer.flush() == [change(UPDATE, "a")]
        assert coalescer.flush() == []


def test_an_update_says_how_the_member_was_before_the_first_change() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    for old, new in (("web", "db"), ("db", "cache")):
        coalescer.take(MemberEvent(UPDATE, (member("a", new),), (member("a", old),)), 0.0)
    coalescer.take(change(UPDATE, "b"), 0.0)
    (event,) = coalescer.flush()
    assert event == MemberEvent(
        UPDATE, (member("a", "cache"), member("b")), (member("a", "web"), member("b"))
    )


def test_a_member_may_be_reaped_twice() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    for _ in range(2):
        coalescer.take(change(REAP, "a"), 0.0)
        assert coalescer.flush() == [change(REAP, "a")]


def test_without_a_period_changes_are_not_held_back() -> None:
    assert not MemberCoalescer(0.0, 1.0).take(change(JOIN, "a"), 0.0)


def test_a_member_that_was_reaped_may_join_again() -> None:
    coalescer = MemberCoalescer(3.0, 1.0)
    for kind in (JOIN, REAP, JOIN):
        coalescer.take(change(kind, "a"), 0.0)
        assert coalescer.flush() == [change(kind, "a")]


def test_a_member_that_is_back_with_other_services_is_reported_as_updated() -> None:
    coalescer = MemberCoalescer(3, 1)
    coalescer.take(change(JOIN, "n2"), 0)
    coalescer.flush()
    serving = replace(member("n2"), services=(Service(id="web", name="web"),))
    coalescer.take(change(FAILED, "n2"), 5)
    coalescer.take(MemberEvent(JOIN, (serving,)), 5)
    assert coalescer.flush() == [MemberEvent(UPDATE, (serving,), (member("n2"),))]
