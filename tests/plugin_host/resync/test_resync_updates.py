"""With `resync_members`, real updates come unchanged, and one that crashes waits for a while."""

import json
from types import SimpleNamespace

import pytest

from serfd.hooks import hookimpl
from serfd.plugin_host.resync import record, resync
from serfd.plugin_host.resync.resync import SET_ASIDE_PAUSE


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    cluster = serf_cluster(3, resync_members=True, own_process=True, state_dir=tmp_path)
    cluster.update_tags("n2", role="a")
    return cluster


@pytest.fixture
def roles(cluster):
    """Load a plugin that notes each update as `OLD>NEW`, after calling the fault for that."""
    roles = SimpleNamespace(handled=[], faults={})

    class Roles:
        @hookimpl
        def member_update(self, members, before):
            changes = [
                f"{old.tags.get('role', '')}>{new.tags.get('role', '')}"
                for old, new in zip(before, members, strict=True)
            ]
            for change in changes:
                if change in roles.faults:
                    roles.faults[change](cluster._hosts["n1"].daemon.plugins[0].child)
            roles.handled += changes

    cluster.load(Roles)
    with cluster.errors_allowed():
        yield roles


def refuse(child):
    raise OSError("the database is down")


def crash(child):
    child.process.end()
    raise SystemExit


def block(child):
    child._kill_as_blocked()
    raise SystemExit


def set_roles(cluster, *names):
    for name in names:
        cluster.update_tags("n2", role=name)
        cluster.run(100)


def test_an_update_that_always_raises_costs_no_later_one(cluster, roles):
    roles.faults = dict.fromkeys(["a>b", "a>c", "a>d"], refuse)
    set_roles(cluster, "b", "c")
    cluster.restart("n1")
    set_roles(cluster, "d")
    assert roles.handled == ["b>c", "c>d"]


def test_a_failed_change_is_made_up_for_at_once_after_a_later_success(cluster, roles):
    roles.faults = {"a>b": refuse}
    set_roles(cluster, "b")
    cluster.update_tags("n2", role="c")
    assert roles.handled == ["b>c", "a>c"]
    set_roles(cluster, "d")
    assert roles.handled[2:] == ["c>d"]


def test_an_update_back_to_what_was_last_handled_needs_no_other(cluster, roles):
    roles.faults = {"a>b": refuse}
    set_roles(cluster, "b", "a")
    assert roles.handled == ["b>a"]


def test_a_later_update_does_not_stand_for_a_failed_change_of_services(cluster, roles):
    roles.faults = {"a>a": refuse}
    cluster.set_service("n2", "web", port=80)
    set_roles(cluster, "b")
    assert roles.handled == ["a>b"] * 3  # the service has changed the tag `health` too


def test_a_tag_that_returns_just_after_a_restart_comes_as_a_change(serf_cluster, tmp_path):
    changes = []

    class Late:
        @hookimpl
        async def start(self, agent):
            await agent.update_tags({"ready": "yes"})

        @hookimpl
        def member_update(self, members, before):
            changes.append((before[0].tags.get("ready"), members[0].tags.get("ready")))

    cluster = serf_cluster(1, resync_members=True, state_dir=tmp_path)
    cluster.load(Late)
    changes.clear()
    cluster.restart("n1", tags={})
    cluster.run(60)
    assert changes == [(None, "yes")]


@pytest.mark.parametrize("is_made_up", [False, True])
def test_an_update_is_set_aside_after_three_crashes(cluster, roles, tmp_path, is_made_up):
    roles.faults = {"a>b": crash}
    if is_made_up:
        cluster.stop("n1")
    cluster.update_tags("n2", role="b")
    if is_made_up:
        cluster.restart("n1")
    cluster.run(200)
    found = cluster.stats()
    assert (found.state, found.restarts, found.set_aside, found.lost) == ("running", 3, 1, 0)
    assert "3 times during member_update('n2'), which resync_members repeats" in cluster.log
    (path,) = tmp_path.rglob("set-aside.jsonl")
    assert json.loads(path.read_text())["event"]["members"][0]["tags"] == {"role": "b"}
    cluster.run(3 * SET_ASIDE_PAUSE)
    assert (cluster.stats().restarts, cluster.stats().set_aside) == (6, 1)
    roles.faults = {}
    cluster.run(SET_ASIDE_PAUSE)
    assert (roles.handled, cluster.problems()) == (["a>b"], [])


def test_an_update_that_is_set_aside_is_reported_and_holds_up_no_later_one(cluster, roles):
    roles.faults = {"a>b": crash, "a>c": crash, "a>d": crash, "c>d": refuse}
    set_roles(cluster, "b", "c")
    assert "has a hook that keeps failing" in cluster.problems()[0].cause
    cluster.update_tags("n2", role="d")
    del roles.faults["c>d"]
    cluster.run(35)
    assert roles.handled == ["b>c", "c>d"]


def test_updates_that_are_set_aside_take_turns_and_follow_a_success_at_once(cluster, roles):
    roles.faults = {"a>b": crash, ">web": crash}
    for name, role in ("n2", "b"), ("n3", "web"):
        cluster.update_tags(name, role=role)
        cluster.run(100)
    del roles.faults[">web"]
    cluster.run(SET_ASIDE_PAUSE)
    assert (roles.handled, cluster.stats().restarts) == ([], 7)
    cluster.run(SET_ASIDE_PAUSE)
    assert (roles.handled, cluster.stats().restarts) == ([">web"], 8)


def test_an_update_that_is_set_aside_is_tried_when_the_plugin_is_replaced(cluster, roles):
    roles.faults = {"a>b": crash}
    set_roles(cluster, "b")
    roles.faults = {}
    cluster.reload(hook_timeout="9s")
    assert roles.handled == ["a>b"]


def test_the_states_of_a_member_are_limited(cluster, roles, monkeypatch):
    for module in record, resync:
        monkeypatch.setattr(module, "STATES_MAX", 4)
    roles.faults = {f"{old}>{new}": refuse for old in "abcdef" for new in "abcdef"}
    set_roles(cluster, *"bcdef")
    roles.faults = {}
    cluster.run(100)
    assert roles.handled == ["a>f", "b>f", "e>f"]
    assert "so many updates have failed that not all will be made up for" in cluster.log


def test_the_crashes_of_handled_updates_do_not_add_up(cluster, roles):
    def crash_once(child):
        roles.faults = {}
        crash(child)

    for change in ("a>b", "b>c", "c>d"):
        roles.faults = {change: refuse}
        set_roles(cluster, change[-1])
        roles.faults = {change: crash_once}
        cluster.run(100)
    assert roles.handled == ["a>b", "b>c", "c>d"]


def test_another_member_of_a_crashing_call_keeps_its_update(cluster, roles):
    roles.faults = {"a>b": crash}
    with cluster.hold():
        cluster.update_tags("n2", role="b")
        cluster.update_tags("n3", role="web")
    cluster.run(300)
    assert (roles.handled, cluster.stats().state, cluster.stats().lost) == ([">web"], "running", 0)


@pytest.mark.parametrize("fault", [block, crash], ids=["a kill for blocking", "a move"])
def test_what_is_repeated_however_often_the_process_ends(cluster, roles, fault):
    roles.faults = {"a>b": fault}
    cluster.restart("n2", new_address=fault is crash, tags={"role": "b"})
    cluster.run(200)
    assert cluster.stats().restarts > 6
    roles.faults = {}
    cluster.run(100)
    assert (roles.handled, cluster.stats().lost) == (["a>b"], 0)


def test_each_change_that_has_failed_between_successes_is_made_up_for(cluster, roles):
    roles.faults = dict.fromkeys(["a>b", "c>d", "e>f", "a>c", "a>d", "a>e", "a>f"], refuse)
    set_roles(cluster, "b", "c", "d", "e", "f")
    roles.faults = {}
    cluster.run(300)
    set_roles(cluster, "g")
    assert roles.handled == ["b>c", "d>e", "c>e", "e>f", "a>f", "f>g"]


@pytest.mark.parametrize(("last", "made_up"), [("d", ["a>d", "c>d"]), ("a", ["c>a"])])
def test_a_success_between_failures_is_remembered_across_a_restart(cluster, roles, last, made_up):
    roles.faults = dict.fromkeys(["a>b", "a>c"], refuse)
    set_roles(cluster, "b", "c")
    cluster.stop("n1")
    set_roles(cluster, last)
    for _ in range(2):
        cluster.restart("n1")
        cluster.run(100)
        assert roles.handled == ["b>c", *made_up]


def test_a_service_that_returns_after_a_restart_is_new_only_once(serf_cluster, tmp_path):
    counts = []

    class Announcer:
        @hookimpl
        def member_update(self, members, before):
            counts.append((len(before[0].services), len(members[0].services)))

    cluster = serf_cluster(1, resync_members=True, state_dir=tmp_path)
    cluster.load(Announcer)
    cluster.update_tags("n1", health="passing")
    cluster.set_service("n1", "web", port=80)
    counts.clear()
    cluster.restart("n1", tags={})
    cluster.update_tags("n1", health="passing")
    cluster.run(60)
    assert counts.count((0, 1)) == 1
