"""A plugin that reads the log while it is written."""

import logging
from collections.abc import Callable, Iterator, Sequence

import pytest
from twisted.internet.defer import Deferred

from serfd.host.log_followers import INTERVAL, LogFollowers
from serfd.logs.ring import LINES_KEPT, LogRing
from tests.host.stand_in_node import Caller, StandInNode
from tests.logs.records import without_time


class Guard(Caller):
    """Runs functions and swallows their errors, as the host does."""

    def call(self, function: Callable[[], object]) -> "Deferred[object]":
        self.called.append(getattr(function, "__name__", ""))
        running: Deferred[object] = Deferred.fromCoroutine(function())  # type: ignore[arg-type]
        return running.addErrback(lambda failure: None)


@pytest.fixture
def node() -> StandInNode:
    node = StandInNode()
    node.log = LogRing()
    return node


@pytest.fixture
def log(node: StandInNode) -> Iterator[logging.Logger]:
    """A logger whose lines go to the ring."""
    log = logging.getLogger("serfd.serf.n1")
    log.addHandler(node.log)
    yield log
    log.removeHandler(node.log)


@pytest.fixture
def followers(node: StandInNode) -> LogFollowers:
    return LogFollowers(node)


def test_a_follower_gets_the_last_lines_and_then_new_ones_together(
    followers: LogFollowers, log: logging.Logger
) -> None:
    received: list[list[str]] = []

    def listen(lines: Sequence[str]) -> None:
        received.append([without_time(line) for line in lines])
        log.error("not heard")

    log.error("old")
    end = followers.add(logging.WARNING, listen)
    caller = Guard()
    followers.start(caller)
    log.error("new")
    caller.virtual.advance(INTERVAL)
    assert received == [["[ERR] serf.n1: old", "[ERR] serf.n1: new"]]
    caller.virtual.pump([INTERVAL] * 3)
    assert caller.called == ["listen"]
    log.warning("third")
    log.info("not important")
    caller.virtual.advance(INTERVAL)
    assert received[1:] == [["[WARN] serf.n1: third"]]
    end()
    log.error("late")
    caller.virtual.pump([INTERVAL] * 3)
    assert len(received) == 2
    assert caller.virtual.getDelayedCalls() == []


def test_a_slow_follower_gets_the_newest_lines(
    followers: LogFollowers, log: logging.Logger
) -> None:
    received: list[Sequence[str]] = []
    gate: Deferred[None] = Deferred()

    async def listen(lines: Sequence[str]) -> None:
        received.append(lines)
        await gate

    caller = Guard()
    followers.start(caller)
    followers.add(0, listen)
    log.error("first")
    caller.virtual.advance(INTERVAL)
    for number in range(LINES_KEPT + 5):
        log.error("line %d", number)
    caller.virtual.pump([INTERVAL] * 3)
    assert len(received) == 1
    gate.callback(None)
    caller.virtual.advance(INTERVAL)
    assert len(received[1]) == LINES_KEPT
    assert received[1][0].endswith("line 5")


def test_a_follower_that_fails_does_not_get_the_log_of_its_own_error(
    followers: LogFollowers, log: logging.Logger
) -> None:
    def listen(lines: Sequence[str]) -> None:
        raise ValueError("no such luck")

    caller = Guard()
    followers.start(caller)
    followers.add(0, listen)
    for _ in range(3):
        log.error("one")
        caller.virtual.advance(INTERVAL)
    assert caller.called == ["listen"]
    assert caller.virtual.getDelayedCalls() == []


def test_all_followers_end_with_the_plugin(followers: LogFollowers, log: logging.Logger) -> None:
    received: list[Sequence[str]] = []
    caller = Guard()
    followers.add(0, received.append)
    followers.start(caller)
    followers.stop()
    log.error("late")
    caller.virtual.pump([INTERVAL] * 3)
    assert received == []
    assert caller.virtual.getDelayedCalls() == []
