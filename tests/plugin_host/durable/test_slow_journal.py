"""A plugin whose disk is slow or hangs."""

import pytest

from serfd.config.durations import Seconds
from serfd.plugin_host.child.position import FILE
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.plugin_host.durable.store import HURRY
from serfd.plugin_host.host import PluginHost
from serfd.system.storage.disk_deadline import WRITE_TIME_MAX
from tests.plugin_host.durable.journals import QUICK, SlowDisk, kept_in
from tests.plugin_host.hosting import outcome, start, turns

pytestmark = pytest.mark.usefixtures("both_modes")


@pytest.fixture
def disk():
    return SlowDisk()


@pytest.fixture
def table():
    return {"durable": True}


@pytest.fixture
def host(agent, clock, plugins, tmp_path, disk, table):
    def journal(plugin):
        return SqliteJournal(tmp_path / "mailbox.sqlite", clock, disk.in_thread)

    host = PluginHost(agent, clock, hook_timeout=Seconds(30), journal=journal)
    plugins.state_dir = str(tmp_path)
    plugins.write("a", QUICK)
    start(host, plugins, a=table)
    for name in "e1", "e2":
        agent.user_event_happens(name)
    return host


def test_an_event_is_handled_when_it_is_stored_and_the_one_before_is_not(host, agent, clock, disk):
    for seen in [], ["e1"], ["e1", "e2"]:
        turns(clock)
        assert agent.seen == seen
        disk.catch_up()


def test_events_are_handled_while_the_disk_hangs_and_a_stop_waits_for_it(
    host, agent, clock, disk, tmp_path
):
    turns(clock)
    clock.advance(WRITE_TIME_MAX)
    turns(clock)
    assert agent.seen == ["e1", "e2"]
    stopped = outcome(host.stop())
    turns(clock)
    assert stopped == []
    disk.catch_up()
    assert (stopped, kept_in(tmp_path / "mailbox.sqlite")) == ([None], [])


@pytest.mark.parametrize("table", [{}])
def test_a_backlog_does_not_touch_a_disk_that_hangs(host, agent, clock, tmp_path):
    (tmp_path / "a").mkdir(exist_ok=True)
    names = [f"e{number}" for number in range(1, 2 * HURRY)]
    for name in names[2:]:
        agent.user_event_happens(name)
    for _ in names:
        turns(clock)
        clock.advance(WRITE_TIME_MAX)
    assert agent.seen == names
    assert not (tmp_path / "a" / FILE).exists()
