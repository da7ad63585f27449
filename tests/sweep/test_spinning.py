"""The sweep's check for a daemon that spins."""

from types import SimpleNamespace

import pytest

from tests.sweep.stand_ins import CALLS_MAX, TickingReactor


@pytest.mark.parametrize(("pause", "failures"), [(0.001, 1), (0.011, 0)])
def test_a_daemon_spins_if_its_timers_are_frequent_and_not_if_its_run_is_long(pause, failures):
    planned = []
    fleet = SimpleNamespace(now=0.0, after=lambda _, call, *__: planned.append(call))
    fleet.record = SimpleNamespace(fail_on=object())
    reactor = TickingReactor(fleet, "n0")
    for _ in range(CALLS_MAX + 1):
        reactor.callLater(pause, print)
        fleet.now += pause
    assert planned.count(fleet.record.fail_on) == failures
