"""A plugin that reads the log while it is written."""

import logging
from collections.abc import Callable, Iterator, Sequence

import pytest
from twisted.internet.defer import Deferred

from serfd.host.plugin_agent import PluginAgent
from serfd.host.subscriptions import LOG_INTERVAL as INTERVAL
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
def agent(node: StandInNode) -> PluginAgent:
    return PluginAgent(node, "notebook", None)


def test_a_follower_gets_the_last_lines_and_then_new_ones_together(
    agent: PluginAgent, log: logging.Logger
) -> None:
    received: list[list[str]] = []

    def listen(lines: Sequence[str]) -> None:
        received.append([without_time(line) for line in lines])
        log.error("not heard")

    log.error("old")
    end = agent.follow_log(listen, "WARN")
    caller = Guard()
    agent.serve(caller)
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


def test_a_slow_follower_gets_the_newest_lines(agent: PluginAgent, log: logging.Logger) -> None:
    received: list[Sequence[str]] = []
    gate: Deferred[None] = Deferred()

    async def listen(lines: Sequence[str]) -> None:
        received.append(lines)
        await gate

    caller = Guard()
    agent.serve(caller)
    agent.follow_log(listen, "TRACE")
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
    agent: PluginAgent, log: logging.Logger
) -> None:
    def listen(lines: Sequence[str]) -> None:
        raise ValueError("no such luck")

    caller = Guard()
    agent.serve(caller)
    agent.follow_log(listen, "TRACE")
    for _ in range(3):
        log.error("one")
        caller.virtual.advance(INTERVAL)
    assert caller.called == ["listen"]
    assert caller.virtual.getDelayedCalls() == []


def test_all_followers_end_with_the_plugin(agent: PluginAgent, log: logging.Logger) -> None:
    received: list[Sequence[str]] = []
    caller = Guard()
    agent.follow_log(received.append, "TRACE")
    agent.serve(caller)
    agent.serve(None)
    log.error("late")
    caller.virtual.pump([INTERVAL] * 3)
    assert received == []
    assert caller.virtual.getDelayedCalls() == []
