"""Private reactors for tests, turned by hand, with a simulated or a real clock."""

from collections.abc import Callable, Iterator

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from serfd.system.net.reactor import MonotonicReactor
from tests.end_to_end.processes import free_port

LIMIT = 60.0
"""Seconds that real work may take."""


@pytest.fixture
def port() -> int:
    """Return a free loopback port that the system assigns to nothing by itself."""
    return free_port()


class HandTurned(EPollReactor):
    """Twisted's reactor with real sockets and a clock that the test sets."""

    now = 1000.0

    def seconds(self) -> float:
        return self.now

    def turn(self) -> None:
        """Run the calls that are due, then read the sockets: one turn of a running reactor."""
        self.iterate(0)


@pytest.fixture
def hand_turned() -> Iterator[HandTurned]:
    reactor = HandTurned()
    yield reactor
    _end(reactor)


@pytest.fixture
def reactor() -> Iterator[MonotonicReactor]:
    """An instance of the daemon's reactor class, not the global reactor."""
    reactor = MonotonicReactor()
    yield reactor
    _end(reactor)


@pytest.fixture
def run_until(reactor: MonotonicReactor) -> Callable[[Callable[[], object]], None]:
    """Return a function that turns the reactor until a condition is true."""

    def run_until(condition: Callable[[], object]) -> None:
        deadline = reactor.seconds() + LIMIT
        while not condition():
            assert reactor.seconds() < deadline, f"the condition is not true after {LIMIT:g} s"
            reactor.iterate(0.01)

    return run_until


def _end(reactor: EPollReactor) -> None:
    for call in reactor.getDelayedCalls():
        call.cancel()
    for selectable in reactor.removeAll():
        selectable.connectionLost(Failure(ConnectionDone()))
    reactor.waker.connectionLost(None)
    reactor._poller.close()
