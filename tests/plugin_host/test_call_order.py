"""`tryfirst` and `trylast` make `start`, `leaving` and `stop` wait, but never for long."""

import pytest

from tests.plugin_host.hosting import outcome, start, stats, turns

pytestmark = pytest.mark.usefixtures("both_modes")

WAITS = """
@hookimpl({mark})
async def {hook}(self):
    self.agent.seen.append("{name}")
    await self.agent.gate("{name}")
"""
MARKS = {"last": "trylast=True", "a": "", "b": "", "first": "tryfirst=True"}


def write_waiting(plugins, hook, names=MARKS):
    for name in names:
        plugins.write(name, WAITS.format(name=name, hook=hook, mark=MARKS[name]))


def cause(hook, host, plugins, clock):
    """Have the host call the hook of all four plugins; return the outcome."""
    write_waiting(plugins, hook)
    _, ended = start(host, plugins, *MARKS)
    if hook == "leaving":
        ended = outcome(host.prepare_leave())
    elif hook == "stop":
        ended = outcome(host.stop())
    turns(clock)
    return ended


def let_end(name, agent, clock):
    agent.gate(name).callback(None)
    turns(clock)


@pytest.mark.parametrize("hook", ["start", "leaving", "stop"])
def test_each_group_waits_for_the_whole_group_before_it(hook, agent, clock, host, plugins, caplog):
    ended = cause(hook, host, plugins, clock)
    assert agent.seen == ["first"]
    let_end("first", agent, clock)
    let_end("a", agent, clock)
    assert sorted(agent.seen) == ["a", "b", "first"]
    let_end("b", agent, clock)
    assert (agent.seen[-1], ended) == ("last", [])
    let_end("last", agent, clock)
    assert ended == [None]
    assert "has not ended" not in caplog.text


@pytest.mark.parametrize(("hook", "limit"), [("leaving", 15), ("stop", 30)])
def test_hooks_that_hang_leave_half_of_the_time_to_the_next_group(
    hook, limit, agent, clock, host, plugins, caplog
):
    ended = cause(hook, host, plugins, clock)
    calls = []
    for _ in range(4):
        assert ended == []
        clock.advance(limit / 4)
        turns(clock)
        calls.append(len(agent.seen))
    assert calls == [1, 3, 4, 4]
    clock.pump([1, 0, 0])  # for cancelled hooks to clean up
    assert ended == [None]
    assert "and holds up last no longer" in caplog.text


def test_a_start_that_has_waited_still_has_its_whole_time(agent, clock, host, plugins):
    write_waiting(plugins, "start", ["first", "a"])
    start(host, plugins, "first", "a")
    clock.pump([15, 0, 29])
    let_end("a", agent, clock)
    assert stats(host, "a").state == "running"


def test_a_start_that_fails_holds_nobody_back(agent, clock, host, plugins):
    write_waiting(plugins, "start", ["first", "a"])
    start(host, plugins, "first", "a")
    agent.gate("first").errback(OSError("no database"))
    turns(clock)
    assert agent.seen == ["first", "a"]


def test_a_plugin_without_the_hook_does_not_wait(clock, host, plugins):
    write_waiting(plugins, "start", ["first"])
    plugins.write("other", "@hookimpl\ndef user_event(self): ...")
    start(host, plugins, "first", "other")
    turns(clock)
    assert [plugin.state for plugin in host.stats()] == ["starting", "running"]


def test_a_stop_calls_off_the_starts_that_still_wait(agent, clock, host, plugins):
    started = cause("start", host, plugins, clock)
    stopped = outcome(host.stop())
    let_end("first", agent, clock)
    assert (agent.seen, started, stopped) == (["first"], [None], [None])
    assert {plugin.state for plugin in host.stats()} == {"stopped"}


def test_a_reload_orders_the_plugins_that_it_starts_and_keeps_their_events(
    agent, clock, host, plugins
):
    hears = "@hookimpl\ndef user_event(self, event): self.agent.seen.append(event.name)"
    plugins.write("a", hears)
    start(host, plugins, "a")
    write_waiting(plugins, "start", ["first"])
    plugins.write("a", WAITS.format(name="a", hook="start", mark="") + hears)
    reloaded = outcome(host.reload(plugins.load("a", "first", held=host.kept())))
    agent.user_event_happens("deploy")
    turns(clock)
    assert agent.seen == ["first"]
    let_end("first", agent, clock)
    let_end("a", agent, clock)
    assert (agent.seen, reloaded) == (["first", "a", "deploy"], [None])


@pytest.mark.parametrize("mark", ["tryfirst", "trylast"])
@pytest.mark.parametrize("hook", ["user_event", "member_join", "reload", "http_request"])
def test_a_mark_that_orders_nothing_is_named(mark, hook, plugins, caplog):
    plugins.write("a", f"@hookimpl({mark}=True, specname={hook!r})\ndef handle(self): ...")
    [plugin] = plugins.load("a")
    [warning] = plugin.warnings
    assert warning.startswith(f"{mark} has no effect on {hook}")
    assert f"plugin a: {warning}" in caplog.text


@pytest.mark.parametrize("hook", ["first_tags", "start", "leaving", "stop", "query", "unknown"])
def test_a_mark_that_works_or_is_on_an_unknown_hook_causes_no_warning(hook, plugins):
    plugins.write("a", f"@hookimpl(tryfirst=True, optionalhook=True)\ndef {hook}(self): ...")
    [plugin] = plugins.load("a")
    assert not plugin.warnings
