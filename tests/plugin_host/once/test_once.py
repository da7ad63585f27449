"""With `once`, one member's hook handles each event."""

import pytest

from serfd.base.errors import ConfigError
from serfd.ctl.agent_output import plugins_text
from serfd.features.status.feature import StatusFeature
from serfd.hooks import RetryLater, Struct, hookimpl
from serfd.testing import SerfCluster, plugin_node
from serfd.testing.virtual_daemon import JoinOnce
from tests.plugin_host.once.desk import Desk

pytestmark = pytest.mark.slow


@pytest.fixture
def desk():
    return Desk()


@pytest.fixture
def cluster(desk):
    with SerfCluster(4, resync_members=True) as cluster:
        cluster.load(desk.plugin, on=["n1", "n2", "n3"], once=True)
        cluster.run(5)
        yield cluster


def losses(cluster):
    return [cluster.stats(on=name).lost for name in ("n1", "n2", "n3")]


@pytest.mark.parametrize("table", [{}, {"durable": True}, {"own_process": True}], ids=str)
def test_each_kind_of_event_gets_one_call(cluster, desk, table):
    cluster.reload(on=["n1", "n2", "n3"], once=True, **table)
    cluster.user_event("deploy", times=2)
    cluster.update_tags("n2", role="db")
    cluster.fail("n1")
    cluster.restart("n1")
    cluster.fail("n1")
    cluster.leave("n3")
    cluster.run(30)
    expected = ["deploy", "deploy", "update n2", "failed n1", "join n1", "failed n1", "leave n3"]
    assert desk.tickets == expected


def test_other_hooks_run_everywhere(cluster, desk):
    cluster.leave("n4")
    cluster.forget("n4")
    cluster.run(5)
    assert desk.tickets == ["leave n4", "reap n4", "reap n4", "reap n4"]


def test_every_members_log_names_the_one_that_has_handled_an_event(cluster, desk):
    cluster.fail("n4")
    cluster.run(5)
    assert cluster.log.count(f"member_failed('n4') was handled by {desk.begun[0]!r}") == 3


def test_the_list_of_plugins_shows_the_option(cluster):
    assert cluster.stats().once
    numbers = dict.fromkeys(["Calls", "Errors", "Timeouts", "Lost", "Waiting", "Durable"], 0)
    row = {"Name": "a", "State": "running", "Source": "a.py", "LastError": "", **numbers}
    assert "running, once" in plugins_text([{**row, "Once": True}])


def notes_on(cluster, name):
    return [note.text for note in cluster._hosts[name].daemon.host.reminders()]


def test_slow_work_after_another_members_failure_is_no_warning(cluster, desk):
    cluster.reload(on=["n1", "n2", "n3"], once=True, hook_timeout="1h")
    desk.errors["n1"] = OSError("not here")
    with cluster.errors_allowed():
        cluster.simulation.user_event("n1", "report", b"")
        cluster.simulation.pass_time(0.5)
        desk.seconds = 100
        cluster.simulation.user_event("n1", "report", b"next")
        cluster.simulation.pass_time(90)
        assert desk.begun == ["n1", "n2"]
        assert [cluster.problems(on=name) for name in ("n1", "n2", "n3")] == [[], [], []]
        desk.seconds = 0
        desk.errors.clear()
        cluster.run(20)


def test_a_long_call_elsewhere_is_named_but_not_announced(cluster, desk):
    cluster.reload(on=["n1", "n2", "n3"], once=True, hook_timeout="5m")
    desk.seconds = 200
    cluster.simulation.user_event("n1", "deploy", b"")
    cluster.run(55)
    assert notes_on(cluster, "n2") == []
    cluster.run(10)
    for name in "n2", "n3":
        (note,) = notes_on(cluster, name)
        assert ("the member 'n1'" in note, cluster.problems(on=name)) == (True, [])
    beacon = StatusFeature.of(cluster._hosts["n2"].daemon.agent).problem_feed._beacon
    for _ in range(20):
        assert not beacon.read_now()
        cluster.run(5)
    cluster.run(60)
    assert (desk.begun, desk.tickets, notes_on(cluster, "n2")) == (["n1"], ["deploy"], [])


def test_an_event_that_another_member_handles_is_not_lost(cluster, desk):
    desk.errors, desk.seconds = {"n1": OSError("down"), "n2": OSError("down")}, 5
    with cluster.errors_allowed():
        cluster.user_event("deploy", source="n1")
        cluster.run(60)
    assert (desk.begun[0], desk.tickets, losses(cluster)) == ("n1", ["deploy"], [0, 0, 0])


def test_an_event_that_fails_everywhere_is_lost_and_holds_up_no_other(cluster, desk):
    desk.errors = dict.fromkeys(cluster.names, OSError("down"))
    with cluster.errors_allowed():
        cluster.user_event("first")
        cluster.run(10)
    assert (sorted(desk.begun), losses(cluster)) == (["n1", "n2", "n3"], [1, 1, 1])
    assert "no member has handled user_event('first')" in cluster.log
    desk.errors = {}
    cluster.user_event("second")
    assert desk.tickets == ["second"]


def test_a_member_that_keeps_postponing_lets_a_distant_one_try(desk):
    with SerfCluster(8) as cluster, cluster.simulation.slow("n8", 0.2):
        cluster.load(desk.plugin, on=["n1", "n8"], once=True)
        desk.errors = {"n1": RetryLater(0.1)}
        cluster.simulation.user_event("n1", "deploy", b"")
        cluster.run(15)
        assert desk.tickets == ["deploy"]


def test_another_member_repeats_the_call_of_one_that_dies(cluster, desk):
    desk.seconds = 5
    cluster.simulation.user_event("n1", "deploy", b"")
    cluster.run(2)
    cluster.fail(desk.begun[0])
    cluster.run(30)
    assert desk.tickets == ["deploy", "failed n1"]


def test_a_member_that_stops_during_anothers_call_loses_nothing(cluster, desk):
    desk.seconds = 25
    cluster.simulation.user_event("n1", "deploy", b"")
    cluster.run(1)
    cluster.stop("n2")
    cluster.run(60)
    assert desk.tickets == ["deploy", "failed n2"]
    assert "1 waiting events are kept" in cluster.log


def test_a_member_that_leaves_still_handles_what_no_other_would(desk):
    with SerfCluster(2) as cluster:
        cluster.load(desk.plugin, once=True)
        desk.seconds = 4
        for name in "abc":
            cluster.simulation.user_event("n1", name, b"")
        cluster.leave("n1")
        assert desk.tickets == ["a", "b", "c"]


@pytest.mark.parametrize("size", [2, 3])
def test_a_restarted_member_that_the_others_find_does_not_report_them(desk, size, monkeypatch):
    with SerfCluster(size) as cluster:
        cluster.load(desk.plugin, on=["n1", "n2"], once=True)
        cluster.fail("n1")
        monkeypatch.setattr(plugin_node, "JoinOnce", lambda agent, seeds: JoinOnce(agent, []))
        cluster.restart("n1")
        cluster.run(10)
        assert desk.tickets == ["failed n1", "join n1"]


def test_the_survivor_of_a_pair_acts(desk):
    with SerfCluster(2) as cluster:
        cluster.load(desk.plugin, on=cluster.names, once=True)
        cluster.fail("n1")
        assert desk.tickets == ["failed n1"]


def test_a_member_that_is_briefly_cut_off_reports_nobody(cluster, desk):
    with cluster.partition("n1"):
        cluster.run(10)
    cluster.run(90)
    assert desk.tickets == ["failed n1", "join n1"]


def test_a_member_that_is_cut_off_for_minutes_reports_all_and_takes_that_back(cluster, desk):
    with cluster.partition("n1"):
        cluster.run(120)
        assert sorted(desk.tickets) == [f"failed {name}" for name in cluster.names]
    cluster.run(90)
    assert sorted(desk.tickets[4:]) == [f"join {name}" for name in cluster.names]


def test_a_member_that_leaves_while_it_is_cut_off_reports_nobody(cluster, desk):
    with cluster.simulation.partition(["n1"]):
        cluster.run(30)
        cluster._hosts["n1"].leave()
        cluster.stop("n1")
    assert desk.tickets == ["failed n1"]


def test_a_stored_failure_of_a_member_that_is_back_is_followed_by_its_join(desk):
    with SerfCluster(3) as cluster:
        cluster.load(desk.plugin, once=True, durable=True)
        desk.errors = {"n1": RetryLater(5)}
        cluster.fail("n3")
        cluster.fail("n1")
        cluster.restart("n3")
        desk.errors = {}
        cluster.restart("n1")
        cluster.run(10)
        assert desk.tickets == ["failed n3", "join n3"]


def test_a_reload_can_switch_the_option_off(cluster, desk):
    cluster.reload(on=["n1", "n2", "n3"], once=False, resync_members=False)
    cluster.user_event("deploy")
    assert desk.tickets == ["deploy"] * 3


@pytest.mark.parametrize("own_process", [False, True])
def test_a_plugins_own_setting_keeps_its_meaning(own_process):
    seen = []

    class Own:
        class Settings(Struct):
            once: bool

        @hookimpl
        def user_event(self, settings):
            seen.append(settings.once)

    with SerfCluster(2, own_process=own_process) as cluster:
        cluster.load(Own, on=cluster.names, once=True)
        cluster.user_event("deploy")
        assert (seen, cluster.stats().once) == ([True, True], False)


def test_tables_that_cannot_work_are_refused(cluster, tmp_path):
    with pytest.raises(ConfigError, match="excludes resync_members"):
        cluster.reload(once=True, resync_members=True)
    with pytest.raises(ConfigError, match="expected true or false"):
        cluster.reload(once="yes")
    with pytest.raises(ConfigError, match="the bundled plugin hosts must see every event"):
        cluster.load("hosts", once=True, target=str(tmp_path / "hosts"))


def test_a_member_that_leaves_beside_a_silent_one_keeps_its_durable_events(desk):
    with SerfCluster(3) as cluster:
        cluster.load(desk.plugin, once=True, durable=True)
        desk.seconds = 4
        for name in "abc":
            cluster.simulation.user_event("n1", name, b"")
        cluster.run(1)
        cluster.simulation.kill("n3")
        cluster.leave("n1")
        desk.seconds = 0
        cluster.restart("n1")
        cluster.run(120)
        assert desk.tickets[:3] == ["a", "b", "c"]
