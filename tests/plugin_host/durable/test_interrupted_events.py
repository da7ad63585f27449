"""An event whose hook is cancelled by a reload or a stop is passed on, kept or counted."""

import pytest

from tests.plugin_host.durable.journals import QUICK, kept_in
from tests.plugin_host.hosting import awaited, start, stats, turns

pytestmark = pytest.mark.usefixtures("both_modes")

SLOW = "@hookimpl\nasync def user_event(self): await Deferred()"
NAMES = ["e1", "e2", "e3"]


@pytest.fixture
def replace_slow(agent, clock, host, plugins):
    """Begin a reload while the old plugin hangs in the first of three events."""

    def replace_slow(was_durable, is_durable):
        plugins.write("a", SLOW)
        start(host, plugins, a={"durable": was_durable})
        for name in NAMES:
            agent.user_event_happens(name)
        turns(clock)
        plugins.write("a", QUICK)
        return awaited(host, host.reload(plugins.load(held=host.kept(), a={"durable": is_durable})))

    return replace_slow


def stored(tmp_path):
    return [event.name for event in kept_in(tmp_path / "state/a/mailbox.sqlite")]


@pytest.mark.parametrize("was_durable", [False, True])
@pytest.mark.parametrize("is_durable", [False, True])
def test_the_successor_gets_the_event_first_only_if_the_old_plugin_was_durable(
    replace_slow, agent, clock, host, tmp_path, was_durable, is_durable
):
    reloaded = replace_slow(was_durable, is_durable)
    clock.advance(15)
    turns(clock)
    expected = NAMES if was_durable else NAMES[1:]
    assert (reloaded, agent.seen, stats(host, "a").lost) == ([None], expected, 0)
    awaited(host, host.stop())
    turns(clock)
    assert stored(tmp_path) == []


@pytest.mark.parametrize("was_durable", [False, True])
@pytest.mark.parametrize("is_durable", [False, True])
def test_after_a_stop_during_the_reload_it_is_kept_or_counted(
    replace_slow, agent, clock, host, tmp_path, was_durable, is_durable
):
    replace_slow(was_durable, is_durable)
    stopped = awaited(host, host.stop())
    clock.advance(15)
    turns(clock)
    assert (stopped, agent.seen) == ([None], [])
    waiting = NAMES if was_durable else NAMES[1:]
    expected = (waiting, 0) if is_durable else ([], len(waiting))
    assert (stored(tmp_path), stats(host, "a").lost) == expected


def test_without_a_successor_it_is_counted(agent, clock, host, plugins):
    plugins.write("removed", SLOW)
    start(host, plugins, "removed")
    before = agent.metrics.counters.get("plugin.lost.removed", 0)
    agent.user_event_happens()
    turns(clock)
    host.reload([])
    clock.advance(15)
    assert agent.metrics.counters["plugin.lost.removed"] == before + 1
