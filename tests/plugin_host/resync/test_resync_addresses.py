"""With `resync_members`, a plugin has the live members at their present addresses."""

import json

import pytest
from twisted.internet.defer import Deferred

from serfd.agent.outages.rules import MEETING_TIME
from serfd.events import Member, Status
from serfd.hooks import hookimpl
from serfd.plugin_host.resync import resync
from serfd.plugin_host.resync.record import place_of
from serfd.testing import SerfCluster
from serfd.testing.virtual_machine import VirtualThreads
from tests.plugin_host.resync.stored import stored_states

pytestmark = pytest.mark.slow

PAIR = "join", "leave", "failed"
ALL = *PAIR, "update"


class Pool:
    """A set of addresses that outlasts the plugin and its daemon, as a balancer's does."""

    def __init__(self):
        self.addresses, self.calls, self.updates, self.ended = set(), [], [], []
        self.refused = set()
        """The hooks that raise."""
        self.hanging = set()
        """The hooks whose next call passes its work to a thread that does not end by itself."""

    def take(self, hook, members, before=()):
        self.calls += [(hook, each.name, each.ip) for each in members]
        if hook in self.refused:
            raise OSError("the pool is down")
        self.updates += zip(before, members, strict=False)
        self.ended += members if hook in ("leave", "failed") else ()
        self.addresses -= {each.ip for each in (members if hook in ("leave", "failed") else before)}
        self.addresses |= {each.ip for each in members if hook in ("join", "update")}

    def plugin(self, *hooks):
        """Return a plugin with only these hooks."""

        def take(agent, hook, *arguments):
            if hook not in self.hanging:
                return self.take(hook, *arguments)
            self.hanging.remove(hook)
            return agent.in_thread(Hanging(self.take), hook, *arguments)

        implementations = {
            "join": lambda _, agent, members: take(agent, "join", members),
            "leave": lambda _, agent, members: take(agent, "leave", members),
            "failed": lambda _, agent, members: take(agent, "failed", members),
            "update": lambda _, agent, members, before: take(agent, "update", members, before),
        }
        return type("Pool", (), {f"member_{it}": hookimpl(implementations[it]) for it in hooks})

    def calls_about(self, name):
        return [(hook, ip) for hook, about, ip in self.calls if about == name]


class Hanging:
    """Marks a function for the fixture `end_threads`."""

    def __init__(self, function):
        self.function = function


@pytest.fixture
def end_threads(monkeypatch):
    """Let `Hanging` functions hang in their threads; return what lets them do their work."""
    hanging, run = [], VirtualThreads.run

    def run_or_hang(self, pool, function, /, *args, **kwargs):
        if not isinstance(function, Hanging):
            return run(self, pool, function, *args, **kwargs)
        hanging.append(Deferred().addCallback(lambda _: function.function(*args)))
        return hanging[-1]

    monkeypatch.setattr(VirtualThreads, "run", run_or_hang)
    monkeypatch.setattr(Hanging, "__call__", lambda *_: None, raising=False)
    return lambda: hanging.pop().callback(None)


@pytest.fixture
def pool():
    return Pool()


@pytest.fixture(params=[False, True], ids=["in the daemon", "own process"])
def cluster(request, tmp_path):
    settings = {"resync_members": True, "own_process": request.param, "state_dir": tmp_path}
    with SerfCluster(4, hook_timeout="5s", **settings) as cluster:
        yield cluster


def load(cluster, pool, *hooks, **settings):
    cluster.load(pool.plugin(*hooks), **settings)
    pool.calls.clear()


def ip(cluster, name):
    return cluster.member(name, seen_by=name).ip


def live(cluster):
    return {ip(cluster, name) for name in cluster.names}


def move(cluster, name, **more):
    """Restart a member at a new address; return the old and the new one."""
    old = cluster.member(name, seen_by="n2").ip
    cluster.restart(name, new_address=True, **more)
    return old, ip(cluster, name)


def take_address(cluster, name, *, of):
    cluster.simulation.start(name, address_of=cluster.simulation.processes[of])
    cluster.simulation.join(name, "n2")
    cluster.run(3)


def test_a_plugin_without_updates_gets_a_move_as_a_leave_and_a_join(cluster, pool):
    load(cluster, pool, *PAIR)
    cluster.update_tags("n3", role="web")
    assert pool.calls == []
    old, new = move(cluster, "n3")
    cluster.run(60)
    assert pool.calls == [("leave", "n3", old), ("join", "n3", new)]


def test_a_plugin_with_updates_gets_a_move_once(cluster, pool):
    load(cluster, pool, *ALL)
    _, new = move(cluster, "n3")
    cluster.run(60)
    assert (pool.calls, pool.addresses) == ([("update", "n3", new)], live(cluster))


@pytest.mark.parametrize("hooks", [["join"], ["failed"], ["leave", "failed"], ["join", "failed"]])
def test_a_pager_and_a_greeter_get_nothing_for_a_move(cluster, pool, hooks):
    load(cluster, pool, *hooks)
    _, new = move(cluster, "n3")
    cluster.fail("n3")
    cluster.run(60)
    assert pool.calls == ([("failed", "n3", new)] if "failed" in hooks else [])


def test_a_move_during_a_restart_ends_the_old_address_before_the_join(cluster, pool):
    load(cluster, pool, *PAIR)
    cluster.stop("n1")
    old, new = move(cluster, "n3")
    cluster.restart("n1")
    cluster.run(60)
    assert pool.calls_about("n3") == [("leave", old), ("join", new)]


def test_what_has_changed_during_a_restart_comes_as_an_update(cluster, pool):
    cluster.update_tags("n4", role="web")
    load(cluster, pool, *ALL)
    cluster.stop("n1")
    old, new = move(cluster, "n3")
    cluster.update_tags("n4", role="db")
    cluster.restart("n1")
    cluster.run(60)
    changes = {it.name: (was.ip, was.tags, it.ip, it.tags) for was, it in pool.updates}
    same = ip(cluster, "n4")
    assert changes == {
        "n3": (old, {}, new, {}),
        "n4": (same, {"role": "web"}, same, {"role": "db"}),
    }
    assert pool.calls_about("n3") == [("join", new), ("update", new)]
    cluster.restart("n1")
    cluster.run(60)
    assert (len(pool.updates), pool.addresses) == (2, live(cluster))


@pytest.mark.parametrize("hooks", [ALL, ["update"]])
@pytest.mark.parametrize("restarts", [False, True])
def test_failed_updates_are_repeated_from_each_state_that_the_plugin_may_hold(
    cluster, pool, hooks, restarts
):
    load(cluster, pool, *hooks)
    cluster.update_tags("n3", step="1")
    pool.refused = {"update"}
    with cluster.errors_allowed():
        cluster.update_tags("n3", step="2")
        cluster.update_tags("n3", step="3")
        if restarts:
            cluster.restart("n1")
    pool.refused = set()
    cluster.run(60)
    steps = [(was.tags.get("step"), it.tags["step"]) for was, it in pool.updates]
    assert (steps[0], sorted(steps[1:])) == ((None, "1"), [("1", "3"), ("2", "3")])
    assert cluster.stats().lost == 0


def test_a_failed_move_is_made_up_for_after_a_later_update(cluster, pool):
    load(cluster, pool, *ALL)
    pool.refused = {"update"}
    with cluster.errors_allowed():
        first, second = move(cluster, "n3")
        cluster.run(35)
    pool.refused = set()
    cluster.update_tags("n3", role="web")
    cluster.run(60)
    updates = [(was.ip, it.tags) for was, it in pool.updates]
    assert updates == [(second, {"role": "web"}), (first, {"role": "web"})]
    assert pool.addresses == live(cluster)


def test_a_failed_update_of_services_is_repeated(cluster, pool):
    load(cluster, pool, *ALL)
    pool.refused = {"update"}
    with cluster.errors_allowed():
        cluster.set_service("n3", "web", port=80)
    pool.refused = set()
    cluster.run(60)
    assert {(len(was.services), len(it.services)) for was, it in pool.updates} == {(0, 1)}


@pytest.mark.parametrize(
    ("hooks", "roles"), [(ALL, ["b", "a"]), (PAIR, ["b"]), (["update", "failed"], ["b"])]
)
def test_only_a_list_with_updates_gets_an_end_for_a_missed_state(cluster, pool, hooks, roles):
    cluster.update_tags("n3", role="a")
    load(cluster, pool, *hooks)
    pool.refused = {"update"}
    with cluster.errors_allowed():
        cluster.update_tags("n3", role="b")
        cluster.fail("n3")
    cluster.run(60)
    assert [(it.tags["role"], it.status) for it in pool.ended] == [(it, "failed") for it in roles]


def test_a_member_that_fails_after_a_failed_update_loses_both_addresses(cluster, pool):
    load(cluster, pool, *ALL)
    pool.refused = {"update"}
    with cluster.errors_allowed():
        old, new = move(cluster, "n3")
        cluster.fail("n3")
    cluster.run(60)
    others = [each for each in pool.calls_about("n3") if each[0] != "update"]
    assert others == [("failed", new), ("leave", old)]


@pytest.mark.parametrize("hooks", [PAIR, ALL])
@pytest.mark.parametrize(("end", "hook"), [("leave", "leave"), ("fail", "failed")])
def test_an_owed_end_comes_before_the_join_at_a_new_address(cluster, pool, hooks, end, hook):
    load(cluster, pool, *hooks)
    pool.refused = {hook}
    with cluster.errors_allowed():
        getattr(cluster, end)("n3")
        cluster.run(35)
    pool.refused, pool.calls = set(), []
    old, new = move(cluster, "n3")
    cluster.run(60)
    assert pool.calls_about("n3") == [(hook, old), ("join", new)]


def test_an_end_that_keeps_failing_holds_up_no_join_and_is_followed_by_one(cluster, pool):
    load(cluster, pool, *PAIR)
    pool.refused = {"leave"}
    with cluster.errors_allowed():
        old, new = move(cluster, "n3")
        assert new in pool.addresses
        cluster.run(120)
    assert 7 <= pool.calls_about("n3").count(("leave", old)) <= 9
    pool.refused = set()
    cluster.run(60)
    assert pool.calls_about("n3")[-2:] == [("leave", old), ("join", new)]
    assert (pool.addresses, cluster.problems()) == (live(cluster), [])


@pytest.mark.parametrize(("hooks", "last"), [(PAIR, "old"), (["failed"], "new")])
def test_a_member_that_has_moved_and_failed_unseen_ends_once(cluster, pool, hooks, last):
    load(cluster, pool, *hooks)
    cluster.unload()
    addresses = dict(zip(("old", "new"), move(cluster, "n3"), strict=True))
    cluster.fail("n3")
    cluster.load(pool.plugin(*hooks))
    cluster.run(60)
    assert pool.calls_about("n3") == [("failed", addresses[last])]


def test_a_late_end_does_not_remove_the_member_that_has_taken_the_address(cluster, pool):
    load(cluster, pool, *PAIR)
    pool.refused = {"leave"}
    with cluster.errors_allowed():
        cluster.leave("n3")
        take_address(cluster, "n5", of="n3")
    pool.refused = set()
    cluster.run(60)
    assert pool.addresses == live(cluster)


def test_a_late_update_does_not_remove_the_member_that_has_taken_the_address(cluster, pool):
    load(cluster, pool, *ALL)
    pool.refused, first = {"update"}, cluster.simulation.processes["n3"]
    with cluster.errors_allowed():
        move(cluster, "n3")
        cluster.simulation.start("n5", address_of=first)
        cluster.simulation.join("n5", "n2")
        cluster.run(3)
    pool.refused = set()
    cluster.run(60)
    assert pool.addresses == live(cluster)


def test_a_greeter_does_not_greet_again_after_another_members_end(cluster, pool):
    load(cluster, pool, "join")
    cluster.simulation.kill("n3")
    take_address(cluster, "n5", of="n3")
    cluster.run(120)
    assert cluster.member("n3").status is Status.FAILED
    assert pool.calls == [("join", "n5", ip(cluster, "n5"))]


def test_the_old_addresses_of_a_member_are_limited(cluster, pool, monkeypatch):
    monkeypatch.setattr(resync, "ADDRESSES_MAX", 2)
    load(cluster, pool, *PAIR)
    pool.refused = {"leave"}
    with cluster.errors_allowed():
        first, _ = move(cluster, "n3")
        move(cluster, "n3")
    pool.refused = set()
    cluster.run(60)
    assert pool.addresses == {first, *live(cluster)}
    assert f"gets no end for [{first}]:7946" in cluster.log


def test_a_new_address_is_stored_before_it_is_delivered(cluster, pool, tmp_path, monkeypatch):
    load(cluster, pool, *ALL)
    stored = []
    monkeypatch.setattr(pool, "take", lambda *_: stored.append(stored_states(tmp_path, "pool")))
    move(cluster, "n3")
    assert stored == [5]


def test_the_two_forms_of_an_ipv4_address_are_one_place():
    short, mapped = bytes([10, 0, 0, 1]), bytes([0] * 10 + [255, 255, 10, 0, 0, 1])
    members = (Member("n1", addr, 7946, {}, Status.ALIVE, bytes(6)) for addr in (short, mapped))
    assert len(set(map(place_of, members))) == 1


@pytest.mark.parametrize("hooks", [PAIR, ALL])
@pytest.mark.parametrize(
    ("hook", "story"),
    [
        ("join", lambda cluster: (cluster.join("n5"), cluster.leave("n5"))),
        ("join", lambda cluster: (cluster.join("n5"), move(cluster, "n5"))),
        ("leave", lambda cluster: (cluster.leave("n3"), cluster.restart("n3"))),
        ("leave", lambda cluster: (cluster.leave("n3"), take_address(cluster, "n5", of="n3"))),
    ],
    ids=["leaves", "moves", "returns", "loses its address"],
)
def test_work_that_outlives_its_hook_is_put_right(cluster, pool, end_threads, hooks, hook, story):
    load(cluster, pool, *hooks)
    pool.hanging = {hook}
    with cluster.errors_allowed():
        story(cluster)
        cluster.run(10)
    assert pool.addresses == live(cluster)
    end_threads()
    assert pool.addresses != live(cluster)
    cluster.run(1)
    assert pool.addresses == live(cluster)


def test_late_work_that_is_still_true_is_followed_by_nothing(cluster, pool, end_threads):
    load(cluster, pool, *ALL)
    pool.hanging = {"join"}
    with cluster.errors_allowed():
        cluster.join("n5")
        cluster.run(10)
    end_threads()
    pool.calls.clear()
    cluster.run(60)
    assert pool.calls == []


def test_a_late_update_is_followed_by_the_latest_tags(cluster, pool, end_threads):
    load(cluster, pool, *ALL)
    pool.hanging = {"update"}
    with cluster.errors_allowed():
        cluster.update_tags("n3", step="1")
        cluster.update_tags("n3", step="2")
    end_threads()
    cluster.run(1)
    was, now = pool.updates[-1]
    assert (was.tags, now.tags) == ({"step": "1"}, {"step": "2"})


def test_a_late_join_is_followed_by_one_with_the_latest_tags(cluster, pool, end_threads):
    load(cluster, pool, *PAIR)
    pool.hanging = {"join"}
    with cluster.errors_allowed():
        cluster.join("n5")
        cluster.update_tags("n5", role="web")
        cluster.run(10)
    end_threads()
    pool.calls.clear()
    cluster.run(60)
    assert pool.calls == [("join", "n5", ip(cluster, "n5"))]


def start_alone_after_a_leave(cluster):
    cluster.leave("n1")
    with cluster.simulation.partition({"n1"}):
        cluster.restart("n1")
        cluster.run(4 * MEETING_TIME)


def test_a_member_that_has_asked_nobody_reports_nobody_until_it_meets_a_peer(cluster, pool):
    load(cluster, pool, "failed")
    start_alone_after_a_leave(cluster)
    assert pool.calls == []
    cluster.simulation.kill("n4")
    cluster.simulation.join("n1", "n2")
    cluster.run(60)
    assert [name for _, name, _ in pool.calls] == ["n4"]


def test_a_member_that_has_asked_nobody_still_reports_its_only_peer(serf_cluster, pool):
    cluster = serf_cluster(2, resync_members=True)
    load(cluster, pool, "failed")
    start_alone_after_a_leave(cluster)
    assert [name for _, name, _ in pool.calls] == ["n2"]


def test_an_event_that_is_repeated_is_neither_lost_nor_called_set_aside(cluster, pool, tmp_path):
    load(cluster, pool, *PAIR, durable=True)
    pool.refused = {"leave"}
    with cluster.errors_allowed():
        cluster.leave("n3")
    pool.refused = set()
    cluster.run(60)
    assert (cluster.stats().lost, pool.addresses) == (0, live(cluster))
    assert "resync_members repeats member_leave('n3')" in cluster.log
    assert "set aside" not in cluster.log
    assert "not repeated" not in cluster.log
    (path,) = tmp_path.rglob("set-aside.jsonl")
    assert json.loads(path.read_text())["event"]["members"][0]["name"] == "n3"
