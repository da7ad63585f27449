"""`Alarm`: one timer for everything that is due, which leaves time for sockets after a stall."""

from typing import Any

import pytest
from twisted.internet.task import Clock

from serfd.system.net.alarm import STALL, Alarm


class Rung:
    """An alarm, and the times at which it rang."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.times: list[float] = []
        self.alarm = Alarm(self.clock, lambda: self.times.append(self.clock.seconds()))


@pytest.fixture
def rung() -> Rung:
    return Rung()


@pytest.mark.parametrize("due", [1.0, 3.0])
def test_an_alarm_rings_only_at_the_time_set_last(rung: Rung, due: float) -> None:
    rung.alarm.set(2.0)
    rung.alarm.set(due)
    assert len(rung.clock.getDelayedCalls()) == 1
    rung.clock.pump([0.5] * 8)
    assert rung.times == [due]
    rung.alarm.set(5.0)
    rung.clock.advance(1)
    assert rung.times == [due, 5.0]


def test_after_a_stall_an_alarm_rings_one_turn_later_even_if_it_is_set_meanwhile(
    hand_turned: Any,
) -> None:
    rings: list[float] = []
    alarm = Alarm(hand_turned, lambda: rings.append(hand_turned.now))
    alarm.set(hand_turned.now + 1)
    hand_turned.now += 1 + 2 * STALL
    hand_turned.turn()
    assert rings == []
    alarm.set(hand_turned.now + 9)
    hand_turned.turn()
    assert rings == [hand_turned.now]


def test_a_cancelled_alarm_does_not_ring(rung: Rung) -> None:
    rung.alarm.cancel()
    rung.alarm.set(1.0)
    rung.alarm.cancel()
    rung.clock.advance(1)
    assert rung.times == []
