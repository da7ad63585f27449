"""`Timer`: one delayed call."""

from math import inf

import pytest
from twisted.internet.task import Clock

from serfd.hooks import hookimpl
from serfd.system.timer import Timer


@pytest.fixture
def timed():
    clock, calls = Clock(), []
    return Timer(clock, lambda: calls.append(clock.seconds())), clock, calls


def test_setting_a_timer_replaces_its_time(timed):
    timer, clock, calls = timed
    timer.set(1)
    timer.set(3)
    assert (timer.is_set, timer.due) == (True, 3)
    clock.pump([1] * 5)
    assert (calls, timer.is_set, timer.due) == ([3], False, inf)


def test_setting_it_within_a_delay_never_postpones_the_call(timed):
    timer, clock, calls = timed
    for delay in 4, 2, 3:
        timer.set_within(delay)
    clock.pump([1] * 5)
    assert calls == [2]


@pytest.mark.parametrize("end", [Timer.cancel, lambda it: it.set(inf), lambda it: it.set_at(inf)])
def test_a_cancelled_timer_leaves_no_call(timed, end):
    timer, clock, _ = timed
    timer.set(1)
    end(timer)
    end(timer)
    assert (timer.is_set, clock.getDelayedCalls()) == (False, [])


def test_the_call_comes_no_earlier_than_its_time_despite_rounding(timed):
    timer, clock, _ = timed
    clock.advance(0.2)
    assert 0.2 + (0.9 - 0.2) < 0.9
    timer.set_at(0.9)
    assert clock.getDelayedCalls()[0].getTime() >= 0.9


def test_the_function_may_set_its_timer_again():
    clock, calls = Clock(), []
    timer = Timer(clock, lambda: (calls.append(timer.is_set), timer.set_within(1)))
    timer.set(1)
    clock.pump([1, 1])
    assert (calls, timer.due) == ([False, False], 3)


def test_a_plugins_timer_awaits_its_function_and_ends_with_the_plugin(serf_cluster):
    calls = []

    class Ticker:
        def __init__(self, agent):
            self.agent, self.timer = agent, Timer.in_plugin(agent, self.tick)

        @hookimpl
        def start(self):
            self.timer.set(10)

        async def tick(self):
            await self.agent.sleep(1)  # on virtual time; the timer must await a coroutine
            calls.append(None)
            self.timer.set(10)

    cluster = serf_cluster(1)
    cluster.load(Ticker)
    cluster.run(25)
    cluster.unload("ticker")
    cluster.run(25)
    assert len(calls) == 2
