"""With `resync_members`, a plugin that follows joins and ends has exactly the live members."""

import pytest
from twisted.internet.defer import Deferred

from serfd.agent import mailbox
from serfd.agent.outages.rules import MEETING_TIME
from serfd.base.errors import ConfigError
from serfd.hooks import RetryLater, hookimpl
from serfd.plugin_host.resync import resync
from serfd.system.storage.writer import Writer
from serfd.testing import SerfCluster
from tests.plugin_host.resync.stored import stored_states

pytestmark = pytest.mark.slow


class Outside:
    """What the mirror keeps in step. It outlasts the plugin and its daemon."""

    def __init__(self):
        self.members, self.calls = {}, []
        self.refuses = lambda hook, name: False

    def take(self, hook, members):
        self.calls.append((hook, *(each.name for each in members)))
        for each in members:
            if self.refuses(hook, each.name):
                raise OSError(f"{each.name} is refused")
            if hook == "join":
                self.members[each.name] = each
            else:
                self.last_gone = each
                self.members.pop(each.name, None)

    @property
    def names(self):
        return sorted(self.members)

    @property
    def ends(self):
        return [each for each in self.calls if each[0] != "join"]


@pytest.fixture
def outside():
    return Outside()


@pytest.fixture
def mirror(outside):
    class Mirror:
        @hookimpl
        def member_join(self, members):
            return outside.take("join", members)

        @hookimpl
        def member_leave(self, members):
            return outside.take("leave", members)

        @hookimpl
        def member_failed(self, members):
            return outside.take("failed", members)

        @hookimpl
        def user_event(self, event):
            outside.calls.append(("event", event.name))

    return Mirror


@pytest.fixture(params=[False, True], ids=["in the daemon", "own process"])
def cluster(request, mirror, tmp_path):
    settings = {"resync_members": True, "own_process": request.param, "state_dir": tmp_path}
    with SerfCluster(4, **settings) as cluster:
        cluster.load(mirror)
        yield cluster


def stored(tmp_path):
    return stored_states(tmp_path, "mirror")


def test_with_false_a_new_plugin_hears_of_no_member(serf_cluster, mirror, outside):
    cluster = serf_cluster(3, resync_members=True)
    cluster.load(mirror, resync_members=False)
    assert outside.calls == []
    cluster.reload(resync_members=True)
    assert outside.names == ["n1", "n2", "n3"]


def test_a_plugin_that_misses_nothing_is_told_nothing_twice(cluster, outside):
    cluster.join("n5")
    cluster.leave("n2")
    cluster.fail("n3")
    cluster.reload()
    cluster.run(120)
    assert sorted(outside.calls[0]) == ["join", "n1", "n2", "n3", "n4"]
    assert outside.calls[1:] == [("join", "n5"), ("leave", "n2"), ("failed", "n3")]
    outside.calls.clear()
    cluster.restart("n1")
    cluster.run(120)
    assert sorted(name for _, *names in outside.calls for name in names) == ["n1", "n4", "n5"]


def test_coalesced_events_are_not_anticipated(serf_cluster, mirror, outside):
    cluster = serf_cluster(3, coalesce_period="20s", quiescent_period="20s")
    cluster.run(30)
    cluster.simulation.leave("n3")
    cluster.run(5)
    cluster.load(mirror, resync_members=True)
    cluster.simulation.start("n4")
    cluster.simulation.join("n4", "n1")
    cluster.run(2)
    cluster.reload(resync_members=True, hook_timeout="9s")
    cluster.run(60)
    assert outside.names == ["n1", "n2", "n4"]
    assert sum("n4" in each for each in outside.calls) == 1


def test_a_replaced_plugin_gets_all_live_members(cluster, outside):
    cluster.fail("n4")
    outside.members.clear()
    cluster.reload(hook_timeout="9s")
    assert outside.names == ["n1", "n2", "n3"]


def test_ends_that_a_peer_saw_during_a_restart_are_reported_at_once(cluster, outside):
    cluster.stop("n1")
    cluster.simulation.stop("n1")
    cluster.fail("n4")
    cluster.leave("n3")
    cluster.run(300)
    cluster.restart("n1")
    cluster.run(2)
    assert sorted(outside.ends) == [("failed", "n4"), ("leave", "n3")]


def test_the_end_has_the_last_address_and_tags(cluster, outside):
    cluster.update_tags("n3", role="web")
    address = outside.members["n3"].address
    cluster.stop("n1")
    cluster.simulation.stop("n1")
    cluster.leave("n3")
    cluster.run(300)
    cluster.restart("n1")
    cluster.run(2)
    gone = outside.last_gone
    assert (gone.name, gone.address, gone.status) == ("n3", address, "left")
    assert gone.tags == {"role": "web"}


@pytest.mark.parametrize("has_state_dir", [True, False])
def test_ends_during_a_time_without_the_plugin_are_made_up(
    serf_cluster, mirror, outside, has_state_dir
):
    cluster = serf_cluster(4, resync_members=True, **({} if has_state_dir else {"state_dir": ""}))
    cluster.load(mirror)
    cluster.unload()
    cluster.fail("n3")
    cluster.leave("n4")
    cluster.forget("n4")
    cluster.load(mirror)
    assert sorted(outside.ends) == [("failed", "n3"), ("leave", "n4")]


def power_cut(cluster):
    cluster.run(5)
    for name in "n4", "n3", "n2":
        cluster.simulation.kill(name)
    cluster.fail("n1")


def test_after_a_power_cut_members_have_time_to_come_back(cluster, outside):
    power_cut(cluster)
    cluster.restart("n2")
    cluster.restart("n1")
    started = cluster.now
    cluster.run(15)
    cluster.restart("n3")
    cluster.run(started + MEETING_TIME - 5 - cluster.now)
    assert outside.ends == []
    cluster.run(10)
    assert outside.ends == [("failed", "n4")]


def test_a_member_that_finds_nobody_reports_nobody(serf_cluster, mirror, outside):
    cluster = serf_cluster(4, resync_members=True, retry_join=["n2"])
    cluster.load(mirror)
    power_cut(cluster)
    cluster.restart("n1")
    cluster.run(300)
    assert outside.ends == []
    cluster.restart("n2")
    cluster.run(15)
    assert outside.names == ["n1", "n2"]


def test_a_name_is_stored_before_its_join_is_delivered(cluster, outside, tmp_path):
    counts = []
    outside.refuses = lambda hook, name: counts.append(stored(tmp_path))
    cluster.join("n5")
    assert counts == [5]


async def wait_for(deferred):
    return await deferred


def test_a_join_waits_for_the_disk_but_not_for_one_that_hangs(
    serf_cluster, mirror, outside, monkeypatch
):
    cluster = serf_cluster(2, resync_members=True)
    cluster.load(mirror)
    cluster.run(5)
    with monkeypatch.context() as patch:
        written = Deferred()
        patch.setattr(Writer, "_write_once", lambda _: wait_for(written))
        cluster.simulation.start("n3")
        cluster.simulation.join("n3", "n1")
        cluster.run(0.5)
        assert cluster.member("n3") is not None
        assert "n3" not in outside.members
        with cluster.errors_allowed():
            cluster.run(5)
        assert "n3" in outside.members
        assert any("resync.d" in each.cause for each in cluster.problems())
    written.callback("")


def test_a_name_stays_stored_until_its_end_has_succeeded(cluster, outside, tmp_path):
    outside.refuses = lambda hook, name: hook == "failed"
    with cluster.errors_allowed():
        cluster.fail("n4")
        cluster.run(10)
        assert stored(tmp_path) == 4
        cluster.fail("n1")
    outside.refuses = lambda hook, name: False
    cluster.restart("n1")
    cluster.run(5)
    assert (outside.names, stored(tmp_path)) == (["n1", "n2", "n3"], 3)


def test_a_failed_call_is_repeated_with_a_backoff_and_pauses_nothing(cluster, outside):
    outside.refuses = lambda hook, name: hook == "leave"
    with cluster.errors_allowed():
        cluster.leave("n4")
        cluster.run(120)
        assert 7 <= len(outside.ends) <= 9
        assert cluster.stats().lost == 0
        assert "n4 is refused" in cluster.problems()[0].cause
        before = cluster.now
        cluster.user_event("deploy")
        assert ("event", "deploy") in outside.calls
        assert cluster.now - before < 3
    outside.refuses = lambda hook, name: False
    cluster.run(31)
    assert (outside.names, cluster.problems()) == (["n1", "n2", "n3"], [])


def test_a_failed_call_is_not_repeated_once_it_is_untrue(cluster, outside):
    outside.refuses = lambda hook, name: hook == "failed"
    with cluster.errors_allowed():
        cluster.fail("n4")
        cluster.restart("n4")
    outside.calls.clear()
    cluster.run(120)
    assert outside.calls == []


def test_a_member_whose_join_always_fails_holds_up_no_other(cluster, outside):
    outside.members.clear()
    outside.refuses = lambda hook, name: name == "n2"
    with cluster.errors_allowed():
        cluster.reload(hook_timeout="9s")
        cluster.run(30)
        assert outside.names == ["n1", "n3", "n4"]
        cluster.join("n5")
        assert "n2 is refused" in cluster.problems()[0].cause
        cluster.unload()


def test_retry_later_sets_the_pause_of_a_made_up_event(serf_cluster, mirror, outside):
    def postpones(hook, name):
        raise RetryLater(100)

    cluster, outside.refuses = serf_cluster(1, resync_members=True), postpones
    cluster.load(mirror)
    outside.refuses = lambda hook, name: False
    cluster.run(90)
    assert outside.names == []
    cluster.run(20)
    assert outside.names == ["n1"]


def test_retry_later_is_no_failing_hook(serf_cluster, mirror, outside):
    def postpones(hook, name):
        raise RetryLater(1)

    cluster, outside.refuses = serf_cluster(1, resync_members=True), lambda hook, name: True
    with cluster.errors_allowed():
        cluster.load(mirror)
    outside.refuses = postpones
    cluster.run(10)
    assert (len(outside.calls) > 5, cluster.problems()) == (True, [])


def test_a_join_that_a_full_mailbox_has_merged_away_is_made_up(serf_cluster, outside, monkeypatch):
    class Follower:
        @hookimpl
        def member_join(self, members):
            outside.take("join", members)

        @hookimpl
        def member_update(self):
            pass

    monkeypatch.setattr(mailbox, "MAILBOX_SIZE", 3)
    monkeypatch.setattr(mailbox, "CHANGES_MAX", 1)
    cluster = serf_cluster(2, resync_members=True)
    cluster.load(Follower)
    with cluster.hold():
        cluster.join("n3")
        for slot in "abcd":
            cluster.update_tags("n3", slot=slot)
    assert outside.names == ["n1", "n2", "n3"]


def test_the_ends_that_are_repeated_are_limited(cluster, outside, monkeypatch):
    monkeypatch.setattr(resync, "REPEATED_ENDS_MAX", 1)
    outside.refuses = lambda hook, name: hook == "leave"
    with cluster.errors_allowed():
        cluster.leave("n3")
        cluster.leave("n4")
        cluster.run(1)
    outside.refuses = lambda hook, name: False
    cluster.run(60)
    assert outside.names == ["n1", "n2", "n4"]
    assert "is not repeated for 1 more" in cluster.log


def test_bundled_plugins_are_left_out(serf_cluster, tmp_path):
    cluster = serf_cluster(2, resync_members=True)
    cluster.load("script", handlers=[f"member-join=cut -f1 >> {tmp_path}/joins; exit 1"])
    cluster.run(120)
    assert sorted((tmp_path / "joins").read_text().split()) == ["n1", "n2"]  # without a repeat
    with pytest.raises(ConfigError, match="of the bundled plugins, only script takes it"):
        cluster.load("webhook", url="http://127.0.0.1:1/", resync_members=True)


def test_the_key_must_be_a_boolean_or_auto(serf_cluster, mirror):
    with pytest.raises(ConfigError, match=r"'resync_members' .* expected true, false or"):
        serf_cluster(1).load(mirror, resync_members="yes")
