"""The threads of one plugin."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from serfd.host.plugin_agent import THREADS_MAX, PluginThreads
from tests.host.stand_in_node import StandInNode


class Pool(StandInNode):
    """Runs nothing: the test ends each call."""

    def __init__(self) -> None:
        super().__init__()
        self.running: dict[object, Deferred[Any]] = {}
        self.threads = self

    def run(self, pool: str, function: Callable[..., Any], *args: Any) -> "Deferred[Any]":
        self.running[args[0]] = ended = Deferred[Any]()
        return ended


@pytest.fixture
def pool() -> Pool:
    return Pool()


@pytest.fixture
def threads(pool: Pool) -> PluginThreads:
    return PluginThreads(pool, "notebook")


def outcomes(deferred: "Deferred[Any]") -> list[Any]:
    found: list[Any] = []
    _ = deferred.addCallbacks(found.append, lambda failure: found.append(failure.value))
    return found


def test_further_calls_wait_for_a_thread_in_order(pool: Pool, threads: PluginThreads) -> None:
    results = [outcomes(threads.run(abs, number)) for number in range(THREADS_MAX + 2)]
    assert list(pool.running) == list(range(THREADS_MAX))
    pool.running[2].callback("done")
    pool.running[0].errback(ValueError("no such luck"))
    assert list(pool.running) == list(range(THREADS_MAX + 2))
    assert results[2] == ["done"]
    assert isinstance(results[0][0], ValueError)
    assert results[THREADS_MAX] == []


def test_a_cancelled_call_keeps_its_thread_until_it_returns(
    pool: Pool, threads: PluginThreads
) -> None:
    calls = [threads.run(abs, number) for number in range(THREADS_MAX + 2)]
    results = [outcomes(call) for call in calls]
    calls[0].cancel()
    calls[THREADS_MAX].cancel()  # it has not started, and never will
    assert [type(results[number][0]) for number in (0, THREADS_MAX)] == [CancelledError] * 2
    assert list(pool.running) == list(range(THREADS_MAX))
    pool.running[0].callback("too late")
    assert list(pool.running) == [*range(THREADS_MAX), THREADS_MAX + 1]
    assert len(results[0]) == 1
