"""Named deadlines: set, moved, cancelled, popped in order."""

from serfd.protocol.timers import TimedCalls, Timers


def test_timers_fire_by_deadline_then_in_the_order_in_which_they_were_set() -> None:
    timers: Timers[str] = Timers()
    for name, deadline in (("late", 3.0), ("first", 1.0), ("second", 1.0)):
        timers.set(name, deadline)
    assert timers.earliest == 1.0
    assert [timers.pop_due(3.0) for _ in range(4)] == ["first", "second", "late", None]


def test_a_timer_is_not_due_before_its_deadline() -> None:
    timers: Timers[str] = Timers()
    timers.set("x", 2.0)
    assert timers.pop_due(1.999) is None
    assert timers.pop_due(2.0) == "x"


def test_setting_a_timer_again_moves_it_earlier_or_later() -> None:
    timers: Timers[str] = Timers()
    timers.set("x", 5.0)
    timers.set("x", 1.0)
    assert (timers.deadline("x"), len(timers)) == (1.0, 1)
    timers.set("x", 9.0)
    assert timers.pop_due(8.0) is None
    assert timers.pop_due(9.0) == "x"
    assert timers.pop_due(99.0) is None


def test_a_cancelled_timer_never_fires_and_can_be_cancelled_again() -> None:
    timers: Timers[str] = Timers()
    timers.set("x", 1.0)
    timers.cancel("x")
    timers.cancel("x")
    assert "x" not in timers
    assert timers.earliest is None
    assert timers.pop_due(9.0) is None


def test_a_timer_that_is_moved_often_does_not_grow_the_heap() -> None:
    timers: Timers[str] = Timers()
    for step in range(10_000):
        timers.set("x", float(step))
    assert len(timers._heap) < 200
    assert timers.pop_due(1e9) == "x"


def test_the_heap_shrinks_when_many_timers_are_cancelled() -> None:
    timers: Timers[int] = Timers()
    for number in range(1000):
        timers.set(number, number)
    for number in range(1, 999):
        timers.cancel(number)
    assert timers.places <= 64
    assert [timers.pop_due(1000.0) for _ in range(3)] == [0, 999, None]


def test_a_method_and_its_arguments_identify_a_call():
    timers, calls = TimedCalls(), []
    for name in "moved", "cancelled", "kept":
        timers.call_at(1.0, calls.append, name)
    timers.call_at(2.0, calls.append, "moved")
    timers.cancel_call(calls.append, "cancelled")
    timers.call_due(1.0)
    assert calls == ["kept"]
    assert not timers.is_set(calls.append, "kept")
    assert timers.time_of(calls.append, "moved") == 2.0
