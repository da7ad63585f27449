"""Signals: how they reach the reactor, and when the process ends although the reactor is stuck."""

import faulthandler
import os
import signal
from collections.abc import Callable, Iterator
from signal import SIGHUP, SIGINT, SIGTERM, SIGUSR1

import pytest

from serfd.daemon.signals import HURRIED_TIME_MAX, STOPPED_BY_MANAGER, STUCK_TIME_MAX, Signals


class Reactor:
    """A reactor that handles signals when the test says so."""

    def __init__(self) -> None:
        self._calls: list[tuple[Callable[..., None], tuple[object, ...]]] = []

    def callFromThread(self, function: Callable[..., None], *args: object) -> None:
        self._calls.append((function, args))

    def turn(self) -> None:
        calls, self._calls = self._calls, []
        for function, args in calls:
            function(*args)


class Daemon:
    """What receives the signals: whether it is ending, and what it received."""

    def __init__(self) -> None:
        self.received: list[signal.Signals] = []
        self.is_ending = False
        self.ends_in: float | None = None
        self.reactor = Reactor()
        self.signals = Signals(
            self.reactor,
            self.received.append,
            is_ending=lambda: self.is_ending,
        )
        self.signals.handle()

    def send(self, number: int) -> None:
        os.kill(os.getpid(), number)

    def set(self, seconds: float, *, exit: bool) -> None:
        assert exit
        self.ends_in = seconds

    def cancel(self) -> None:
        self.ends_in = None


@pytest.fixture
def daemon(monkeypatch: pytest.MonkeyPatch) -> Iterator[Daemon]:
    numbers = (SIGINT, SIGTERM, STOPPED_BY_MANAGER, SIGHUP, SIGUSR1)
    before = {number: signal.getsignal(number) for number in numbers}
    daemon = Daemon()
    with monkeypatch.context() as patch:
        patch.setattr(faulthandler, "dump_traceback_later", daemon.set)
        patch.setattr(faulthandler, "cancel_dump_traceback_later", daemon.cancel)
        yield daemon
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("number", [SIGINT, SIGTERM, STOPPED_BY_MANAGER])
def test_a_signal_to_stop_ends_the_process_unless_the_reactor_handles_it_in_time(
    daemon: Daemon, number: signal.Signals
) -> None:
    daemon.send(number)
    assert daemon.ends_in == STUCK_TIME_MAX
    assert daemon.received == []
    daemon.reactor.turn()
    assert daemon.ends_in is None
    assert daemon.received == [number]


@pytest.mark.parametrize("number", [SIGHUP, SIGUSR1])
def test_other_signals_set_no_deadline(daemon: Daemon, number: signal.Signals) -> None:
    daemon.send(number)
    daemon.reactor.turn()
    assert daemon.received == [number]
    assert daemon.ends_in is None


@pytest.mark.parametrize("second", [SIGINT, SIGTERM, STOPPED_BY_MANAGER, SIGHUP])
def test_a_second_signal_ends_the_process_soon_even_if_the_reactor_handles_both(
    daemon: Daemon, second: signal.Signals
) -> None:
    daemon.send(SIGTERM)
    daemon.send(second)
    assert daemon.ends_in == HURRIED_TIME_MAX
    daemon.reactor.turn()
    assert daemon.received == [SIGTERM, second]
    assert daemon.ends_in == HURRIED_TIME_MAX


@pytest.mark.parametrize("number", [SIGINT, SIGTERM, STOPPED_BY_MANAGER])
def test_a_stop_that_no_signal_has_begun_is_hurried_only_by_the_second(daemon, number):
    daemon.is_ending = True
    daemon.signals.end_within(50)
    daemon.send(number)
    daemon.reactor.turn()
    assert (daemon.ends_in, daemon.received) == (50, [])
    daemon.send(number)
    daemon.reactor.turn()
    assert (daemon.ends_in, daemon.received) == (HURRIED_TIME_MAX, [number])


def test_a_stop_that_begins_before_the_reactor_handles_the_first_signal_keeps_its_time(daemon):
    daemon.send(SIGTERM)
    daemon.is_ending = True
    daemon.signals.end_within(50)
    daemon.reactor.turn()
    assert (daemon.ends_in, daemon.received) == (50, [])


def test_metrics_are_printed_without_hurry_while_the_daemon_leaves(daemon: Daemon) -> None:
    daemon.is_ending = True
    daemon.send(SIGUSR1)
    daemon.reactor.turn()
    assert daemon.received == [SIGUSR1]
    assert daemon.ends_in is None


def test_a_third_signal_changes_nothing(daemon: Daemon) -> None:
    daemon.send(SIGTERM)
    daemon.send(SIGTERM)
    daemon.cancel()
    daemon.send(SIGTERM)
    daemon.reactor.turn()
    assert daemon.received == [SIGTERM, SIGTERM]
    assert daemon.ends_in is None
