"""The timers of one plugin."""

from collections.abc import Callable
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred

from serfd.host.plugin_agent import PluginAgent
from tests.host.stand_in_node import Caller, StandInNode


@pytest.fixture
def agent(tmp_path: Path) -> PluginAgent:
    return PluginAgent(StandInNode(), "notebook", tmp_path)


def test_timers_start_and_end_with_the_plugin(agent: PluginAgent) -> None:
    caller = Caller()
    agent.every(10, lambda: "every")
    end = agent.every(1, lambda: "ended")
    agent.later(5, lambda: "later")
    end()
    agent.serve(caller)
    caller.virtual.pump([1.0] * 21)
    assert caller.called == ["later", "every", "every"]
    agent.later(100, lambda: "never")
    agent.serve(None)
    caller.virtual.pump([50.0] * 4)
    assert caller.called == ["later", "every", "every"]
    assert caller.virtual.getDelayedCalls() == []


def test_a_subscription_may_end_others_and_set_timers_when_the_plugin_stops(agent):
    caller, ended = Caller(), []
    agent.at_stop(lambda: (end(), agent.later(1, lambda: "never")))
    end = agent.at_stop(lambda: ended.append("second"))
    agent.serve(caller)
    agent.serve(None)
    assert (ended, caller.virtual.getDelayedCalls()) == (["second"], [])


def test_an_interval_must_be_longer_than_0(agent: PluginAgent) -> None:
    with pytest.raises(ValueError, match="an interval of 0 s, expected more than 0"):
        agent.every(0, lambda: None)


def test_the_arguments_of_a_timer_are_passed_to_its_function_which_keeps_its_name(
    agent: PluginAgent,
) -> None:
    called: list[tuple[str, int, str]] = []

    def report(number: int, word: str = "") -> None:
        called.append((caller.names[-1], number, word))

    class NamingCaller(Caller):
        names: list[str] = []  # noqa: RUF012

        def call(self, function: Callable[[], object]) -> "Deferred[object]":
            self.names.append(getattr(function, "__name__", ""))
            return super().call(function)

    caller = NamingCaller()
    agent.serve(caller)
    agent.later(1, report, 1)
    agent.every(2, report, 2, word="two")
    caller.virtual.pump([1.0, 1.0])
    assert called == [("report", 1, ""), ("report", 2, "two")]
