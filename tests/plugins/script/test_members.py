"""The plugin `script` keeps each member's changes in order, and takes part in `resync_members`."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.task import deferLater

from serfd.events import Instance, MemberEventKind, Service, ServiceChange, ServiceEvent
from serfd.testing.virtual_machine import VirtualAgent
from tests.plugin_host.dead_letters.operating import Operator
from tests.plugins.script.script_host import Running, member, result

LEAVE, FAILED, UPDATE = MemberEventKind.LEAVE, MemberEventKind.FAILED, MemberEventKind.UPDATE
PAIR = "member-join=add", "member-leave,member-failed=remove"


def test_a_return_does_not_overtake_a_leave_that_waits():
    plugin = Running(*PAIR)
    plugin.happen(LEAVE, member("a"))
    plugin.happen(LEAVE, member("b"))
    plugin.join(member("b"))
    assert plugin.running == ["remove a"]
    plugin.end("remove")
    assert plugin.running == ["remove b"]
    plugin.end("remove")
    assert plugin.running == ["add b"]
    plugin.happen(FAILED, member("b"))
    assert plugin.running == ["add b"]
    plugin.end("add")
    assert plugin.running == ["remove b"]


def test_members_share_one_lane_and_user_events_another():
    plugin = Running(*PAIR, "user:stop=stop", "user:start=start")
    plugin.user("stop", b"1")
    plugin.user("start", b"2")
    plugin.happen(LEAVE, member("a"))
    plugin.join(member("b"))
    assert plugin.running == ["stop 1", "remove a"]
    plugin.end("remove", result(1, stderr=b"a failure causes no pause"))
    plugin.end("stop")
    assert plugin.running == ["add b", "start 2"]


@pytest.mark.parametrize(
    ("more", "settings"),
    [((), {"wait": True}), ((), {"concurrency": 1}), (("log",), {}), (("member-reap=deploy",), {})],
)
def test_the_lanes_can_be_one(more, settings):
    plugin = Running(*PAIR, "user=deploy", *more, **settings)
    plugin.user("deploy", b"v1")
    plugin.join(member("a"))
    assert plugin.running == ["deploy v1"]


def services_appear(plugin, *names):
    """Report two new instances on each of these members, in one event."""
    services = [Service(id=id_, name="web", port=80) for id_ in ("x", "y")]
    instances = [Instance(member(name), service) for name in names for service in services]
    changes = (ServiceChange(before=None, after=it, healthy=1, total=1, time=0) for it in instances)
    plugin.agent.publish(ServiceEvent(tuple(changes)))
    plugin.clock.pump([0, 0])


def test_services_take_their_turn_among_the_members():
    plugin = Running(*PAIR, "service-changed=balance")
    plugin.join(member("a"))
    services_appear(plugin, "a")
    plugin.happen(FAILED, member("a"))
    for script, then in (("add", "balance web"), ("balance", "remove a")):
        plugin.end(script)
        assert plugin.running == [then]


def names_of(started):
    return "".join(line[0] for line in started.stdin.decode().splitlines())


KINDS = [MemberEventKind.JOIN, FAILED, UPDATE]
FILTERS = st.sets(st.sampled_from([kind.value for kind in KINDS]), min_size=1).map(sorted)
CHANGES = st.tuples(st.sampled_from(KINDS), st.sets(st.sampled_from("abc"), min_size=1).map(sorted))


@pytest.mark.slow
@given(st.lists(FILTERS, min_size=2, max_size=4), st.lists(CHANGES | st.integers(0, 3), min_size=8))
def test_each_handler_gets_all_changes_of_each_member_in_order(filters, steps):
    plugin = Running(*(f"{','.join(each)}=s{number}" for number, each in enumerate(filters)))
    changes = [step for step in steps if not isinstance(step, int)]
    for step in steps:
        if not isinstance(step, int):
            plugin.happen(step[0], *map(member, step[1]))
        elif running := [each.split()[0] for each in plugin.running]:
            assert len(set(running)) == len(running)
            plugin.end(running[step % len(running)])
    while plugin.running:
        plugin.end(plugin.running[-1].split()[0])
    for (number, wanted), name in product(enumerate(filters), "abc"):
        runs = [it for it in plugin.agent.started if it.script == f"s{number}"]
        assert [it.env["SERF_EVENT"] for it in runs if name in names_of(it)] == [
            kind.value for kind, names in changes if name in names and kind.value in wanted
        ]


def test_a_run_that_was_dropped_holds_up_nothing():
    plugin = Running(*PAIR, queue=1)
    for name in "abc":
        plugin.happen(LEAVE, member(name))
        if name == "b":
            plugin.join(member("b"))
    plugin.end("remove")
    assert plugin.running == ["add b"]


class Balancer:
    """A pair of real scripts that keep a file for each backend, and one that pages somebody."""

    def __init__(self, folder):
        (folder / "backends").mkdir()
        self.folder, self.broken = folder, folder / "broken"
        each = f"cd {folder}; test ! -e broken && cut -f1 | (cd backends; xargs "
        self.handlers = [
            f"member-join={each}touch)",
            f"member-leave,member-failed={each}rm -f)",
            f"member-failed=cut -f1 >> {folder}/pages",
        ]

    @property
    def names(self):
        return sorted(each.name for each in (self.folder / "backends").iterdir())

    def lines(self, file):
        return sorted((self.folder / file).read_text().split())


@pytest.fixture
def balancer(tmp_path):
    return Balancer(tmp_path)


@pytest.mark.parametrize("own_process", [False, True])
def test_only_the_script_that_has_failed_is_repeated(serf_cluster, balancer, own_process):
    cluster = serf_cluster(3)
    cluster.load("script", handlers=balancer.handlers, resync_members=True, own_process=own_process)
    assert balancer.names == ["n1", "n2", "n3"]
    balancer.broken.touch()
    with cluster.errors_allowed():
        cluster.fail("n3")
        cluster.run(10)
        assert "has a hook that keeps failing: script" in cluster.problems()[0].cause
    balancer.broken.unlink()
    cluster.run(30)
    assert (balancer.names, balancer.lines("pages")) == (["n1", "n2"], ["n3"])
    assert cluster.problems() == []


def test_a_failed_script_is_repeated_after_a_restart(serf_cluster, balancer):
    cluster = serf_cluster(3)
    cluster.load("script", handlers=balancer.handlers, resync_members=True)
    balancer.broken.touch()
    with cluster.errors_allowed():
        cluster.leave("n3")
        cluster.stop("n1")
    balancer.broken.unlink()
    cluster.restart("n1")
    cluster.run(2)
    assert balancer.names == ["n1", "n2"]


def test_a_handler_that_a_reload_adds_gets_all_members_and_no_other_runs(serf_cluster, balancer):
    cluster = serf_cluster(3)
    old, new = (f"member-join=cut -f1 >> {balancer.folder}/{file}" for file in ("old", "new"))
    cluster.load("script", handlers=[old], resync_members=True)
    cluster.reload(handlers=[new, old], resync_members=True)
    assert balancer.lines("old") == balancer.lines("new") == ["n1", "n2", "n3"]


def noting(folder, *filters):
    """Return a handler for each filter, which notes its calls in a file with that name."""
    note = 'while read -r name ip _; do echo "${SERF_EVENT#member-} $name $ip"; done'
    return [f"{each}={note} >> '{folder}/{each}'" for each in filters]


def noted(folder, file):
    path = folder / file
    return path.read_text().splitlines() if path.exists() else []


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        (
            ["member-join", "member-leave", "*"],
            [["join new"], ["leave old"], ["update new", "join new"]],
        ),
        (["member-join,member-leave"], [["leave old", "join new"]]),
        (["member-join,member-update", "member-leave"], [["update new"], []]),
        (["member-join", "member-failed", "*"], [[], [], ["update new"]]),
    ],
)
def test_only_a_pair_without_updates_gets_a_move_as_a_leave_and_a_join(
    serf_cluster, tmp_path, filters, expected, own_process
):
    cluster = serf_cluster(3)
    handlers = noting(tmp_path, *filters)
    cluster.load("script", handlers=handlers, resync_members=True, own_process=own_process)
    for each in filters:
        (tmp_path / each).unlink(missing_ok=True)
    old = cluster.member("n3").ip
    cluster.restart("n3", new_address=True)
    cluster.run(30)
    words = {f"n3 {old}": "old", f"n3 {cluster.member('n3').ip}": "new"}
    calls = [[line.split(" ", 1) for line in noted(tmp_path, each)] for each in filters]
    assert [[f"{event} {words[who]}" for event, who in lines] for lines in calls] == expected


def test_a_script_that_has_failed_for_an_update_runs_again(serf_cluster, balancer):
    cluster = serf_cluster(3)
    cluster.load("script", handlers=balancer.handlers, resync_members=True)
    note = f"member-update=cd {balancer.folder}; test ! -e broken && cut -f1,3 >> updates"
    cluster.reload(handlers=[*balancer.handlers, note], resync_members=True)
    balancer.broken.touch()
    with cluster.errors_allowed():
        cluster.update_tags("n3", role="web")
    balancer.broken.unlink()
    cluster.run(60)
    assert balancer.lines("updates") == ["n3", "web"]


def test_scripts_run_once_however_many_updates_they_have_missed(serf_cluster, balancer):
    cluster = serf_cluster(3)
    note = f"member-update=cd {balancer.folder}; test ! -e broken && cut -f1,3 >> updates"
    cluster.load("script", handlers=[*balancer.handlers, note], resync_members=True)
    balancer.broken.touch()
    with cluster.errors_allowed():
        for name, role in product(("n2", "n3"), "ab"):
            cluster.update_tags(name, role=role)
        cluster.fail("n3")
    balancer.broken.unlink()
    cluster.run(120)
    assert (balancer.lines("updates"), balancer.lines("pages")) == (["b", "n2"], ["n3"])


def test_a_move_during_a_restart_reaches_both_a_pair_and_a_script_for_updates(
    serf_cluster, tmp_path
):
    cluster = serf_cluster(3)
    filters = "member-join,member-leave", "member-update"
    cluster.load("script", handlers=noting(tmp_path, *filters), resync_members=True)
    old = cluster.member("n3").ip
    cluster.stop("n1")
    (tmp_path / filters[0]).unlink()
    cluster.restart("n3", new_address=True)
    cluster.restart("n1")
    cluster.run(60)
    new = cluster.member("n3").ip
    calls = [[line for line in noted(tmp_path, each) if " n3 " in line] for each in filters]
    assert calls == [[f"leave n3 {old}", f"join n3 {new}"], [f"update n3 {new}"]]


@pytest.fixture
def slow_script(monkeypatch):
    """Make each script take 30 s, and fail if it is `false`; return the events that they get."""
    events = []

    def run_slowly(agent, argv, *, env, **_):
        events.append(env["SERF_EVENT"].removeprefix("member-"))
        return deferLater(agent.reactor, 30, result, int(argv[-1] == "false"))

    monkeypatch.setattr(VirtualAgent, "run", run_slowly)
    return events


@pytest.mark.parametrize("new_address", [False, True])
@pytest.mark.parametrize("roles", ["a", "ab"])
def test_a_slow_script_runs_once_for_each_change_of_a_restart(
    serf_cluster, slow_script, roles, new_address
):
    cluster = serf_cluster(3)
    cluster.load("script", handlers=["note"], resync_members=True)
    cluster.run(60)
    slow_script.clear()
    for role in roles:
        cluster.update_tags("n3", role=role)
    cluster.leave("n3")
    while "leave" not in slow_script:
        cluster.run(1)
    cluster.restart("n3", new_address=new_address, tags={"role": roles[-1]})
    cluster.run(200)
    assert slow_script == ["update"] * len(roles) + ["leave", "join"]


def restart_during_slow_scripts(cluster, events, handlers, role, *, new_address=False):
    cluster.update_tags("n2", role="first")
    cluster.load("script", handlers=handlers, resync_members=True)
    cluster.run(65)
    events.clear()
    cluster.update_tags("n2", role="second")
    cluster.leave("n2")
    cluster.restart("n2", new_address=new_address, tags={"role": role})


@pytest.mark.parametrize("role", ["first", "third"])
def test_other_tags_after_a_restart_run_no_slow_script_for_updates(serf_cluster, slow_script, role):
    restart_during_slow_scripts(cluster := serf_cluster(2), slow_script, ["note"], role)
    cluster.run(200)
    assert slow_script == ["update", "leave", "join"]


def test_an_update_after_a_restart_runs_a_slow_script_once(serf_cluster, slow_script):
    cluster = serf_cluster(2)
    restart_during_slow_scripts(cluster, slow_script, ["note"], "third", new_address=True)
    cluster.update_tags("n2", role="fourth")
    cluster.run(200)
    assert slow_script == ["update", "leave", "join", "update"]


def test_an_update_makes_up_for_a_leave_that_fails_after_the_members_return(
    serf_cluster, slow_script
):
    handlers = ["note", "member-leave=false"]
    restart_during_slow_scripts(cluster := serf_cluster(2), slow_script, handlers, "third")
    with cluster.errors_allowed():
        cluster.run(200)
    assert slow_script[slow_script.index("join") + 1 :][:1] == ["update"]


def test_an_owed_failure_at_an_old_address_pages_nobody_again(serf_cluster, balancer):
    cluster = serf_cluster(3)
    remove = f"member-leave,member-failed=test ! -e {balancer.broken}"
    add, _, page = balancer.handlers
    cluster.load("script", handlers=[add, remove, page], resync_members=True)
    balancer.broken.touch()
    with cluster.errors_allowed():
        cluster.fail("n3")
        cluster.restart("n3", new_address=True)
        cluster.run(20)
    balancer.broken.unlink()
    cluster.run(60)
    assert (balancer.lines("pages"), cluster.problems()) == (["n3"], [])


def test_without_a_script_for_joins_an_update_moves_a_member_whose_leave_has_failed(
    serf_cluster, slow_script
):
    cluster = serf_cluster(2)
    handlers = ["member-update=note", "member-leave=false"]
    cluster.load("script", handlers=handlers, resync_members=True)
    with cluster.errors_allowed():
        cluster.leave("n2")
        cluster.run(30.5)
        cluster.restart("n2", new_address=True)
        cluster.run(200)
    assert slow_script[-1] == "update"


def test_a_failed_update_is_not_repeated_once_a_later_leave_has_succeeded(
    serf_cluster, slow_script
):
    cluster = serf_cluster(2)
    cluster.load("script", handlers=["member-update=false", "member-leave=l"], resync_members=True)
    with cluster.errors_allowed():
        for _ in range(2):
            cluster.leave("n2")
            cluster.restart("n2", tags={"role": "a"})
            cluster.run(1)
        cluster.run(200)
    assert slow_script[-1] == "leave"


def test_a_leave_whose_script_waits_at_a_restart_runs_and_is_not_listed(
    serf_cluster, slow_script, tmp_path
):
    cluster = serf_cluster(3, state_dir=tmp_path)
    cluster.load("script", handlers=["user:other,member-update,member-leave=note"])
    for name in "n1", "n2":
        cluster.update_tags(name, role="new")
    cluster.leave("n3")
    assert "leave" not in slow_script
    with cluster.errors_allowed():
        cluster.restart("n1")
        cluster.run(200)
    assert slow_script.count("leave") == 1
    rows = Operator(cluster, "script").listing()["Deliveries"]
    assert [row["state"] for row in rows if row["event"] == "member-leave"] == ["handled"]
