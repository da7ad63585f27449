"""The threads of one plugin."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from serfd.hooks import Agent
from serfd.plugin_host.api.plugin_threads import THREADS_MAX
from tests.plugin_host.idle import Idle


class Pool:
    """Threads that run nothing: the test ends each call."""

    def __init__(self) -> None:
        self.running: dict[object, Deferred[Any]] = {}

    def run(self, pool: str, function: Callable[..., Any], *args: Any) -> Deferred[Any]:
        self.running[args[0]] = ended = Deferred[Any]()
        return ended


@pytest.fixture
def pool() -> Pool:
    return Pool()


@pytest.fixture
def agent(pool: Pool, serf_cluster: Any, monkeypatch: pytest.MonkeyPatch) -> Agent:
    agent = serf_cluster(1).load(Idle).agent
    monkeypatch.setattr(agent._agent.threads, "run", pool.run)
    return agent


def outcomes(deferred: Deferred[Any]) -> list[Any]:
    found: list[Any] = []
    _ = deferred.addCallbacks(found.append, lambda failure: found.append(failure.value))
    return found


def test_further_calls_wait_for_a_thread_in_order(pool: Pool, agent: Agent) -> None:
    results = [outcomes(agent.in_thread(abs, number)) for number in range(THREADS_MAX + 2)]
    assert list(pool.running) == list(range(THREADS_MAX))
    pool.running[2].callback("done")
    pool.running[0].errback(ValueError("no such luck"))
    assert list(pool.running) == list(range(THREADS_MAX + 2))
    assert results[2] == ["done"]
    assert isinstance(results[0][0], ValueError)
    assert results[THREADS_MAX] == []


def test_a_cancelled_call_keeps_its_thread_until_it_returns(pool: Pool, agent: Agent) -> None:
    calls = [agent.in_thread(abs, number) for number in range(THREADS_MAX + 2)]
    results = [outcomes(call) for call in calls]
    calls[0].cancel()
    calls[THREADS_MAX].cancel()  # it has not started, and never will
    assert [type(results[number][0]) for number in (0, THREADS_MAX)] == [CancelledError] * 2
    assert list(pool.running) == list(range(THREADS_MAX))
    pool.running[0].callback("too late")
    assert list(pool.running) == [*range(THREADS_MAX), THREADS_MAX + 1]
    assert len(results[0]) == 1
