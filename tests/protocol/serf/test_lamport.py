"""Lamport clocks."""

import pytest

from serfd.base.errors import WireError
from serfd.protocol.serf.lamport import LEAP_MAX, STEP_MAX, LamportClock


@pytest.mark.parametrize(("seen", "time"), [(0, 1), (1, 2), (5, 6), (LEAP_MAX, LEAP_MAX + 1)])
def test_a_clock_advances_past_what_it_observes(seen: int, time: int) -> None:
    clock = LamportClock()
    clock.observe(seen)
    assert clock.time == time


@pytest.mark.parametrize("seen", [LEAP_MAX + 1, 2**64 - 2])
def test_no_peer_can_set_a_clock_so_high_that_it_has_no_room_left(seen: int) -> None:
    clock = LamportClock()
    with pytest.raises(WireError, match=f"LTime {seen} is out of reach of the clock, at 1"):
        clock.observe(seen)
    assert clock.time == LEAP_MAX + 1


def test_beyond_the_last_leap_a_clock_advances_in_steps_that_never_fill_it() -> None:
    clock = LamportClock()
    clock.observe(LEAP_MAX)
    here = clock.increment()
    clock.observe(here)
    clock.observe(here + STEP_MAX)
    assert clock.time == here + STEP_MAX + 1
    here = clock.time
    with pytest.raises(WireError, match="out of reach"):
        clock.observe(2**64 - 2)
    # It advances nevertheless, so that a new node can catch up with such a cluster.
    assert clock.time == here + STEP_MAX + 1
    # At a million forged messages a second for seventy years:
    assert (2**64 - 1 - LEAP_MAX) // (STEP_MAX + 1) > 70 * 365 * 86_400 * 1_000_000


def test_a_clock_never_goes_back() -> None:
    clock = LamportClock()
    clock.observe(9)
    clock.observe(3)
    assert clock.time == 10
    assert clock.increment() == 11
