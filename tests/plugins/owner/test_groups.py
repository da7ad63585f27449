"""`follows`: resources of two plugins that stay on one member."""

import pytest

from serfd.hooks import ConfigError
from tests.plugins.owner.resources import MAJORITY, NODES, Programs, table

pytestmark = pytest.mark.slow

ADDRESS = {"address": table("address", follows="role")}


def roles(**settings):
    return {"role": table("role", **settings), "writes": table("writes", follows="address")}


def started(node):
    return f"+role@{node} +address@{node} +writes@{node}"


def stopped(node):
    return f"-writes@{node} -address@{node} -role@{node}"


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(3)


@pytest.fixture
def programs(cluster):
    made = Programs(cluster)
    # If they ran at the same time, they would end in the wrong order.
    made.seconds = {"+role": 0.3, "+address": 0.2, "-address": 0.2, "-writes": 0.3}
    yield made
    assert made.overlaps == []


def group(cluster, programs, settings=MAJORITY):
    programs.load("roles", roles(**settings))
    programs.load("addresses", ADDRESS)
    cluster.run(15)
    assert programs.story() == started("n1")


@pytest.mark.parametrize(("how", "quorum"), [("stop", "majority of 3"), ("leave", 0)])
def test_a_group_starts_in_order_and_stops_in_reverse(cluster, programs, how, quorum):
    group(cluster, programs, {**MAJORITY, "quorum": quorum})
    getattr(cluster, how)("n1")
    cluster.run(1)
    assert programs.story() == f"{stopped('n1')} {started('n2')}"
    cluster.restart("n1")
    cluster.run(13)
    assert programs.story() == f"{stopped('n2')} {started('n1')}"
    assert [programs.problems("roles", node) for node in NODES] == [[], [], []]


def test_followers_go_to_the_leader_also_among_more_candidates_than_voters(serf_cluster):
    cluster = serf_cluster(8)
    programs = Programs(cluster)
    followers = {f"f{n}": table(f"f{n}", follows="role") for n in range(6)}
    programs.load("roles", {"role": table("role"), **followers}, on=cluster.names)
    cluster.run(15)
    assert len(programs.running) == 7
    assert len({each.partition("@")[2] for each in programs.running}) == 1


def test_a_group_fails_over_as_fast_as_its_leader_alone(cluster, programs):
    group(cluster, programs)
    programs.crash("n1")
    cluster.run(8.5)
    assert programs.story() == started("n2")


def test_a_holder_that_is_cut_off_stops_the_leader_before_the_others_start(cluster, programs):
    group(cluster, programs)
    programs.seconds["-writes@n1"] = 2.5
    programs.seconds["-role"] = 1.4
    with cluster.simulation.partition({"n1"}):
        cluster.run(9)
    assert programs.story().endswith(started("n2"))


def test_a_follower_that_hangs_in_its_start_delays_only_itself_after_a_cut(cluster, programs):
    programs.seconds["+writes@n1"] = 25
    programs.load("addresses", ADDRESS)  # it has no leader, and so no quorum, at first
    programs.load("roles", roles(**MAJORITY))
    cluster.run(12)
    programs.story()
    with cluster.simulation.partition({"n1"}):
        cluster.run(9)
        steps = programs.story().split()
        assert set(steps[:2]) == {"-address@n1", "-role@n1"}
        assert steps[2:] == ["+role@n2", "+address@n2"]
        cluster.run(32)
        assert programs.story() == "+writes@n1 -writes@n1 +writes@n2"


def test_an_orderly_stop_keeps_the_order_however_long_it_takes(cluster, programs):
    group(cluster, programs)
    programs.seconds["-writes"] = 20
    cluster.stop("n1")
    programs.seconds["-writes"] = 0
    cluster.run(1)
    assert programs.story() == f"{stopped('n1')} {started('n2')}"


def test_what_follows_a_failing_start_waits_for_it(cluster, programs):
    programs.failing.add("+address@n1")
    with cluster.errors_allowed():
        programs.load("roles", roles(**MAJORITY))
        programs.load("addresses", ADDRESS)
        cluster.run(15)
        assert programs.story() == "+role@n1"
        assert any("address: cannot be taken" in it for it in programs.problems("roles", "n1"))
        programs.failing.clear()
        cluster.run(20)
    assert programs.story() == "+address@n1 +writes@n1"


def test_a_failing_stop_keeps_nothing_else_running_but_the_next_member_waits(cluster, programs):
    group(cluster, programs, {**MAJORITY, "tags": {"resting": ""}})
    programs.failing.add("-address@n1")
    with cluster.errors_allowed():
        cluster.update_tags("n1", resting="1")
        cluster.run(10)
        assert programs.story() == "-writes@n1 -role@n1"
        programs.failing.clear()
        cluster.run(10)
    assert programs.story() == f"-address@n1 {started('n2')}"


def test_a_reload_restarts_what_has_changed_and_what_follows_it(cluster, programs):
    group(cluster, programs)
    changed = {"address": table("address", follows="role", timeout="9s")}
    cluster.reload("addresses", on="n1", things=changed)
    cluster.run(3)
    assert programs.story() == "-writes@n1 -address@n1 +address@n1 +writes@n1"
    cluster.reload("roles", on="n1", things=roles(**MAJORITY, timeout="9s"))
    cluster.run(3)
    assert programs.story() == f"{stopped('n1')} {started('n1')}"
    assert "cannot start" not in cluster.log


def test_after_a_reload_that_took_too_long_the_new_leader_waits_for_the_old(cluster, programs):
    programs.load("roles", {"role": table("role", **MAJORITY)})
    programs.load("addresses", {"address": table("address", follows="role", timeout="1m")})
    cluster.run(15)
    programs.story()
    programs.seconds["-address"] = 40
    with cluster.errors_allowed():
        cluster.reload("roles", on="n1", things={"role": table("role", **MAJORITY, timeout="9s")})
    programs.seconds["-address"] = 0
    cluster.run(15)
    assert programs.story() == "-address@n1 -role@n1 +role@n1 +address@n1"


def test_a_removed_resource_stops_its_followers_which_say_why(cluster, programs):
    group(cluster, programs)
    cluster.unload("addresses", on="n1")
    cluster.run(15)
    assert programs.story() == "-writes@n1 -address@n1"
    assert programs.problems("roles", "n1") == [
        "roles writes cannot start: this node has no resource 'address', or not in this process"
    ]
    assert "address has no holder: it follows role" in " ".join(programs.problems("roles", "n2"))
    programs.load("addresses", ADDRESS, on="n1")
    cluster.run(2)
    assert programs.story() == "+address@n1 +writes@n1"
    assert programs.problems("roles", "n1") == programs.problems("roles", "n2") == []


def test_running_resources_become_a_group_one_member_at_a_time(cluster, programs):
    programs.load("roles", {"role": table("role", **MAJORITY)})
    alone = {"address": table("address", **{**MAJORITY, "prefer": ["n2"]})}
    programs.load("addresses", alone)
    cluster.run(15)
    assert programs.running == {"role@n1", "address@n2"}
    cluster.reload("addresses", on="n1", things=ADDRESS)
    cluster.run(20)
    assert programs.running == {"role@n1", "address@n2"}
    assert any(it.endswith("follows") for it in programs.problems("roles", "n1"))
    cluster.reload("addresses", on=["n2", "n3"], things=ADDRESS)
    cluster.run(3)
    assert programs.running == {"role@n1", "address@n1"}


def test_a_follower_that_cannot_serve_moves_the_group(cluster, programs):
    group(cluster, programs)
    cluster.plugin("addresses", on="n1")._things["address"].resource.set_fit(is_fit=False)
    cluster.run(2)
    assert programs.story() == f"{stopped('n1')} {started('n2')}"


def test_a_move_takes_the_group_along_and_a_follower_cannot_be_moved(cluster, programs):
    group(cluster, programs)
    resources, results = cluster.plugin("roles", on="n2").agent.resources, []
    for name in ("address", "role"):
        resources.move(name, "n3").addBoth(results.append)
        cluster.run(2)
    assert "it is in the group of role: move that" in results[0].getErrorMessage()
    assert programs.story() == f"{stopped('n1')} {started('n3')}"


def test_a_drained_member_that_keeps_the_leader_keeps_the_whole_group(serf_cluster):
    cluster = serf_cluster(1)
    programs = Programs(cluster)
    programs.seconds["+role"] = 5
    programs.load("roles", {"role": table("role"), **ADDRESS}, on="n1")
    cluster.run(1)
    cluster.plugin("roles").agent.resources.set_drained(is_drained=True)
    cluster.run(5)
    assert programs.story() == "+role@n1 +address@n1"


@pytest.mark.parametrize(
    ("follows", "error"),
    [
        ({"a": "rolle"}, "this node has no resource 'rolle'; did you mean 'role'?"),
        ({"a": "a"}, "a follows a, which is a circle"),
        ({"a": "b", "b": "a"}, "a follows b follows a, which is a circle"),
        ({"a": "role", "role": "one:role"}, "'role' is ambiguous: write 'one:role' or 'two:role'"),
    ],
)
def test_a_follower_without_a_leader_is_stopped_and_reported(serf_cluster, follows, error):
    cluster = serf_cluster(1)
    programs = Programs(cluster)
    programs.load("one", {"role": table("leader")}, on="n1")
    things = {name: table(name, follows=other) for name, other in follows.items()}
    programs.load("two", things, on="n1")
    cluster.run(3)
    assert f"two a cannot start: {error}" in programs.problems("two", "n1")
    assert [call for call in programs.calls if "a@" in call] == ["-a@n1"]


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"follows": "b", "quorum": 2}, "quorum cannot be set together with follows"),
        ({"follows": "b", "rank": ["true"]}, "rank cannot be set together with follows"),
        ({"rank": ["true"], "rank_timeout": "0s"}, "rank_timeout must be longer than 0"),
        ({"repeat_gained": True, "quorum": 2}, "repeat_gained cannot be set together with quorum"),
        ({"repeat_gained": True, "gained": []}, "repeat_gained is set, but gained is missing"),
    ],
)
def test_settings_that_contradict_each_other_are_refused(serf_cluster, settings, error):
    with pytest.raises(ConfigError, match=error):
        serf_cluster(1).load("owner", things={"a": table("a", **settings)})


@pytest.mark.parametrize("how", ["stop", "leave"])
@pytest.mark.parametrize("slow", [["role"], ["role", "other"], ["address"]])
def test_a_stop_that_outlasts_the_daemon_counts_as_running_until_its_timeout(cluster, how, slow):
    programs, patient = Programs(cluster), {"timeout": "90s"}
    programs.load("addresses", {"address": table("address", follows="role", **patient)})
    programs.load("roles", {name: table(name, **MAJORITY, **patient) for name in ("role", "other")})
    cluster.run(15)
    programs.seconds, began = {f"-{name}@n1": 80 for name in slow}, cluster.now
    with cluster.errors_allowed():
        getattr(cluster, how)("n1")
        cluster.run(began + 89 - cluster.now)
    starts = {f"+{name}@n2" for name in (*slow, "role")}
    assert starts.isdisjoint(programs.calls)
    cluster.run(3)
    assert starts <= set(programs.calls)


@pytest.mark.parametrize("how", ["stop", "leave"])
def test_a_daemon_that_cannot_wait_for_a_follower_still_stops_the_leader(cluster, how):
    programs = Programs(cluster)
    slow = table("address", follows="role", timeout="90s")
    programs.load("roles", {"role": table("role", **MAJORITY), "address": slow})
    cluster.run(15)
    programs.seconds, programs.calls = {"-address": 80}, []
    with cluster.errors_allowed():
        getattr(cluster, how)("n1")
    assert programs.calls == ["-address@n1", "-role@n1"]


def test_a_leave_keeps_the_order_while_the_daemon_can_wait(cluster, programs):
    programs.load("roles", {"role": table("role", **MAJORITY), **ADDRESS})
    cluster.run(15)
    programs.seconds, programs.ended = {"-address": 20}, []
    with cluster.errors_allowed():
        cluster.leave("n1")
    cluster.run(1)
    assert programs.story() == "-address@n1 -role@n1 +role@n2 +address@n2"


def test_repetitions_of_hanging_stops_do_not_keep_the_successor_waiting(cluster):
    programs = Programs(cluster)
    follower = table("address", follows="role", timeout="10s")
    programs.load("roles", {"role": table("role", timeout="9s", **MAJORITY), "address": follower})
    cluster.run(15)
    programs.seconds, programs.ended = {"-role@n1": 99, "-address@n1": 99}, []
    programs.failing = set(programs.seconds)
    with cluster.errors_allowed():
        cluster.plugin("roles", on="n1").agent.resources.set_drained(is_drained=True)
        cluster.run(18.5)
        assert programs.story() == ""
        cluster.run(1.5)
        assert programs.story() == "+role@n2 +address@n2"
        programs.seconds, programs.failing = {}, set()
        cluster.run(30)


def test_a_leader_that_has_stopped_keeps_its_lease_until_its_follower_has_too(serf_cluster):
    programs = Programs(cluster := serf_cluster(3, hook_timeout="5s"))
    programs.load("leaders", {"db": table("db", **MAJORITY)})
    programs.load("followers", {"ip": table("ip", follows="db")})
    cluster.run(45)
    programs.story()
    programs.seconds["-ip@n1"] = 20
    with cluster.errors_allowed():
        cluster.unload("leaders", on="n1")
    cluster.run(30)
    assert programs.story() == "-db@n1 -ip@n1 +db@n2 +ip@n2"
