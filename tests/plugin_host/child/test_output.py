"""For how long `print` in a plugin's own process waits for the daemon's queue, on virtual time."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from serfd.plugin_host.child import output
from serfd.plugin_host.child.output import QUEUE_WAIT_MAX, ChildOutput


class UnreadLog:
    """A daemon whose queue is half full until `has_room_at`."""

    def __init__(self, clock):
        self.clock, self.has_room_at = clock, 0.0

    def print(self, descriptor, data, *, only_if_behind):
        return True

    def may_wait_for_queue(self, descriptor, waited):
        return self.clock.seconds() < self.has_room_at


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    virtual = SimpleNamespace(monotonic=clock.seconds, sleep=clock.advance)
    monkeypatch.setattr(output, "time", virtual)
    return clock


@pytest.fixture
def wait_of_print(clock):
    """Print much while the reader pauses for some seconds, and return how long that has taken."""
    log = UnreadLog(clock)
    stream = ChildOutput(1, log)
    stream.queue_wait = QUEUE_WAIT_MAX

    def wait_of_print(pause):
        began = clock.seconds()
        log.has_room_at = began + pause
        stream._hand_over(1, memoryview(bytes(1 << 16)), only_if_behind=False)
        return round(clock.seconds() - began)

    return wait_of_print


def test_the_waits_for_a_slow_reader_have_one_limit(wait_of_print):
    assert [wait_of_print(4) for _ in range(5)] == [4, 4, 2, 0, 0]


def test_a_reader_that_never_returns_is_waited_for_once(wait_of_print, clock):
    assert wait_of_print(1000) == 10
    clock.advance(100)
    assert wait_of_print(1000) == 0


@pytest.mark.parametrize(("rest", "wait"), [(20, 0), (31, 8)])
def test_print_waits_again_after_a_long_rest(wait_of_print, clock, rest, wait):
    assert wait_of_print(1000) == 10
    clock.advance(rest)
    assert wait_of_print(0) == 0
    assert wait_of_print(8) == wait
