"""Waiting for conditions, commands and Deferreds in virtual time."""

import logging

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from serfd.base.errors import CommandError
from serfd.config.settings import Config
from serfd.sim.cluster import Cluster
from serfd.testing.log import HookFailed, PluginLog
from serfd.testing.waiting import GRACE, NOTES_MAX, POLL_INTERVAL, Waiter


@pytest.fixture
def simulation() -> Cluster:
    return Cluster(3, 1, config=Config(enable_compression=False), first=1)


@pytest.fixture
def log() -> PluginLog:
    return PluginLog()


@pytest.fixture
def waiter(simulation: Cluster, log: PluginLog) -> Waiter:
    return Waiter(simulation, log, tuple, hook_timeout=30)


def report_failures(log: PluginLog, count: int) -> None:
    for number in range(count):
        log.emit(logging.LogRecord("serfd.hooks", logging.ERROR, "", 0, f"no {number}", None, None))


def test_time_passes_until_the_condition_holds(simulation: Cluster, waiter: Waiter) -> None:
    started = simulation.now
    waiter.until(lambda: simulation.now >= started + 2, "two seconds have passed")
    assert started + 2 <= simulation.now <= started + 2 + 2 * POLL_INTERVAL


def test_a_condition_that_never_holds_fails_after_the_limit(
    simulation: Cluster, waiter: Waiter
) -> None:
    started = simulation.now
    with pytest.raises(AssertionError, match="timed out waiting until pigs fly: "):
        waiter.until(lambda: False, "pigs fly", limit=5)
    assert simulation.now == pytest.approx(started + 5, abs=2 * POLL_INTERVAL)


def test_the_result_of_a_deferred_is_returned_and_its_failure_raised(
    simulation: Cluster, waiter: Waiter
) -> None:
    later: Deferred[int] = Deferred()
    simulation.after(3, later.callback, 7)
    assert waiter.deferred(later) == 7
    assert waiter.deferred(succeed("now")) == "now"
    with pytest.raises(CommandError, match="refused"):
        waiter.deferred(fail(CommandError("refused")))


def test_a_deferred_may_take_two_hook_timeouts_and_the_grace(
    simulation: Cluster, waiter: Waiter
) -> None:
    started = simulation.now
    with pytest.raises(AssertionError, match="the plugins are ready"):
        waiter.deferred(Deferred())
    assert simulation.now - started == pytest.approx(2 * 30 + GRACE, abs=1)


def test_a_command_that_the_node_refuses_is_raised(simulation: Cluster, waiter: Waiter) -> None:
    waiter.command(simulation.user_event("n1", "deploy", b"1"))
    with pytest.raises(CommandError, match="exceeds"):
        waiter.command(simulation.user_event("n1", "deploy", b"x" * 10_000))


def test_a_failed_hook_ends_the_wait_and_has_further_failures_as_notes(
    simulation: Cluster, waiter: Waiter, log: PluginLog
) -> None:
    simulation.after(1, report_failures, log, NOTES_MAX + 3)
    started = simulation.now
    with pytest.raises(HookFailed, match="no 0") as caught:
        waiter.run(1)
    assert caught.value.__notes__ == [f"then: no {i}" for i in range(1, NOTES_MAX + 1)]
    simulation.after(1, report_failures, log, 1)
    with pytest.raises(HookFailed):
        waiter.until(lambda: False, "pigs fly")
    assert simulation.now < started + 3


def test_allowed_failures_are_collected(waiter: Waiter, log: PluginLog) -> None:
    with waiter.errors_allowed() as failures:
        report_failures(log, 2)
        waiter.run(0)
    assert [str(failure) for failure in failures] == ["no 0", "no 1"]
    report_failures(log, 1)
    with pytest.raises(HookFailed):
        waiter.run(0)
