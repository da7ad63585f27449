"""Steps of the system's clock."""

import pytest

from serfd.system.net.wall_clock import WallClock


def clock_of(dates, elapsed):
    return WallClock(iter(dates).__next__, iter(elapsed).__next__)


@pytest.mark.parametrize(
    ("date", "line"),
    [
        (3610, "The system clock was set back by 3600 s, to 1970-01-01T01:00:10Z"),
        (7270, "The system clock was set forward by 60 s, to 1970-01-01T02:01:10Z"),
    ],
)
def test_a_step_is_logged_once(caplog, date, line):
    clock = clock_of([7200, date, date, date + 5], [0, 10, 10, 15])
    assert (clock.read(), clock.read()) == (date, date + 5)
    assert caplog.messages == [line]


def test_a_process_that_is_stopped_between_two_readings_sees_no_step(caplog):
    assert clock_of([100, 110, 150], [0, 50, 50]).read() == 150
    assert caplog.messages == []
