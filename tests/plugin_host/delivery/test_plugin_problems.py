"""A plugin that should run and does not is an outage; a stall gets a remedy that can help."""

import pytest

from serfd.agent.plugin_problems import problems_of
from serfd.plugin_host.delivery.failure_policy import BACKOFF
from tests.plugin_host.hosting import start, turns


def outages(host):
    return [each.subject for each in problems_of(host.stats()) if each.is_outage]


@pytest.mark.usefixtures("both_modes")
def test_a_failed_start_is_an_outage_also_while_it_is_repeated(agent, clock, host, plugins):
    plugins.write(
        "a",
        """
        @hookimpl
        async def start(self):
            self.agent.seen.append("start")
            if len(self.agent.seen) == 1:
                raise OSError("no database")
            await self.agent.gate("database")
        """,
    )
    start(host, plugins, "a")
    turns(clock)
    assert outages(host) == ["a"]
    [problem] = problems_of(host.stats())
    assert problem.cause.endswith("it cannot be started. Last error: start: OSError: no database")
    clock.advance(BACKOFF.first)
    turns(clock)
    assert (agent.seen, outages(host)) == (["start", "start"], ["a"])
    agent.gate("database").callback(None)
    turns(clock)
    assert not list(problems_of(host.stats()))


def test_a_crash_loop_is_one_outage_until_the_plugin_has_run_for_a_while(clock, host, plugins):
    plugins.write("a", "pass")
    [plugin], _ = start(host, plugins, a={"own_process": True})
    for after_restart in ([], ["a"], ["a"]):
        turns(clock)
        plugin.child.kill("crashed")
        turns(clock)
        assert outages(host) == ["a"]
        clock.advance(10)
        turns(clock)
        assert (host.stats()[0].state, outages(host)) == ("running", after_restart)
    clock.advance(BACKOFF.longest)
    assert outages(host) == []


def test_a_plugin_whose_hooks_fail_still_runs(agent, clock, host, plugins):
    plugins.write("a", "@hookimpl\ndef user_event(self): raise ValueError")
    start(host, plugins, "a")
    for _ in range(3):
        agent.user_event_happens()
        turns(clock)
    [problem] = host.problems()
    assert (problem.subject, problem.severity, problem.is_outage) == ("a user", "error", False)


@pytest.mark.parametrize("is_bundled", [False, True])
def test_own_process_is_advised_only_for_a_users_plugin(
    agent, clock, host, plugins, caplog, is_bundled
):
    source = "@hookimpl\ndef user_event(self): self.agent.block(1)"
    plugins.write("a", source, to=plugins.bundled if is_bundled else None)
    start(host, plugins, "a")
    agent.user_event_happens()
    turns(clock)
    [problem] = problems_of(host.stats())
    assert ("own_process" in problem.remedy) == ("own_process" in caplog.text) == (not is_bundled)


@pytest.mark.usefixtures("both_modes")
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_plugin_is_shown_as_stopping_while_a_reload_waits_for_it(
    agent, clock, host, plugins, is_replaced
):
    plugins.write("slow", "@hookimpl\nasync def stop(self): await self.agent.gate('closed')")
    plugins.write("quick", "pass")
    start(host, plugins, "slow", "quick")
    turns(clock)
    _ = host.reload(plugins.load("slow") if is_replaced else [])
    turns(clock)
    assert [(each.name, each.state) for each in host.stats()] == [("slow", "stopping")]
    agent.gate("closed").callback(None)
    turns(clock)
    assert [each.state for each in host.stats()] == (["running"] if is_replaced else [])
