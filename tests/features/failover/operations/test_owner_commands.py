"""Listing, moving and draining resources, on simulated clusters."""

from functools import partial

import pytest
from twisted.internet.defer import ensureDeferred

from serfd.hooks import CommandError, Owners
from tests.features.failover.operations.lamps import (
    FAILING,
    MAJORITY,
    RUNNING,
    Bystander,
    Lamp,
    lamps,
    listed,
    move,
    problems,
    resources,
    result,
    starts,
)
from tests.plugins.http.http_clients import TOKENS, Client
from tests.plugins.owner.resources import Programs, table
from tests.serf_agents import acks_only

__all__ = ["lamps"]

pytestmark = pytest.mark.slow


def drain(cluster, name, timeout=10):
    resources(cluster, name).set_drained(is_drained=True)
    return result(cluster, ensureDeferred(resources(cluster, name).handed_over(timeout)))


# Listing.


@pytest.mark.parametrize("own_process", [False, True])
def test_every_member_lists_the_holder_and_the_voters_that_answer(lamps, own_process):
    cluster = lamps(**MAJORITY, own_process=own_process)
    cluster.fail("n1")
    cluster.run(10)
    date = cluster.plugin("bystander", on="n4").agent.wall_clock()
    for name in "n2", "n3", "n4":
        found = listed(cluster, name)
        assert (found.plugin, found.name, found.holder, found.state) == (
            "lamp",
            "lamp",
            "n2",
            "held",
        )
        assert (found.voters, found.answering) == (("n1", "n2", "n3"), ("n2", "n3"))
        assert date - 15 < found.since < date - 2


def test_a_resource_without_a_holder_is_listed_with_the_cause(lamps):
    cluster = lamps(**MAJORITY)
    cluster.fail("n1")
    cluster.fail("n2")
    cluster.run(20)
    found = listed(cluster, "n4")
    assert (found.holder, found.state, found.answering) == ("", "unheld", ("n3",))
    assert found.problem == "its quorum is 2, and of its voters only n3 answers"


def test_a_member_that_does_not_answer_is_named_and_the_voters_say_that_it_holds(lamps):
    cluster = lamps(**MAJORITY)
    cluster.simulation.kill("n1")
    found = result(cluster, resources(cluster, "n4").survey())
    assert (found.silent, found.resources[0].holder) == (["n1"], "n1")


def test_many_resources_are_listed_over_a_lossy_network(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load(Bystander, on=cluster.names)
    owners = Owners(cluster.plugin("bystander", on="n2").agent, prefer=["n2"])
    names = [f"{number:02}-\udcff-{'x' * 50}" for number in range(64)]
    owners.on_change(lambda: [owners.mine(name) for name in names])
    cluster.run(1)
    with cluster.simulation.lossy(0.1):
        found = result(cluster, resources(cluster, "n1").survey()).resources
    assert [(each.name, each.holder) for each in found] == [(name, "n2") for name in names]


def test_clients_that_ask_at_the_same_time_share_the_questions(lamps):
    cluster = lamps()
    before, found = cluster.simulation.packets, []
    for _ in range(100):
        resources(cluster, "n4").survey().addCallback(found.append)
    cluster.run(0.1)
    assert [each.resources[0].holder for each in found] == ["n1"] * 100
    assert cluster.simulation.packets - before < 50


def test_two_groups_of_members_with_the_same_name_for_a_resource_have_one_each(lamps):
    cluster = lamps(2, 2)
    for name in "n3", "n4":
        cluster.update_tags(name, role="other")
    cluster.load(Lamp, on=["n3", "n4"], prefer=["n4"], tags={"role": "other"})
    cluster.run(5)
    found = result(cluster, resources(cluster, "n1").survey()).resources
    assert [each.holder for each in found] == ["n1", "n4"]


# Moving.


@pytest.mark.parametrize("settings", [{}, MAJORITY, {"sticky": True}, {"own_process": True}])
def test_a_move_is_one_handover_and_lasts(lamps, settings):
    cluster = lamps(**settings)
    for to in "n3", "n2", "n1":
        began = cluster.now
        moved = move(cluster, to)
        assert (moved.holder, moved.state, RUNNING) == (to, "held", {to})
        assert cluster.now - began < 1.2
        assert moved.returns_to == ("" if to == "n1" or "sticky" in settings else "n1")
        cluster.run(16)
        assert starts() == [to]


def test_the_holder_lets_go_as_soon_as_a_quorum_has_answered_the_target_of_a_move(lamps):
    cluster = lamps(5, quorum="majority of 5")
    simulation = cluster.simulation
    # n1 asks n3 before a third voter has answered n3, and so must ask again.
    with simulation.slow("n2", 0.01), simulation.slow("n4", 0.01), simulation.slow("n5", 0.01):
        moved = resources(cluster, "n6").move("lamp", "n3")
        simulation.pass_time(0.3 + 0.15)  # the stop, and a few round trips
        running = set(RUNNING)
        holder = result(cluster, moved).holder
    assert (running, holder, starts()) == (set(), "n3", ["n3"])


@pytest.mark.parametrize("apart", [0, 0.2, 0.45])
def test_of_two_moves_at_the_same_time_one_wins_and_the_other_says_so(lamps, apart):
    cluster = lamps(**MAJORITY)
    first = resources(cluster, "n4").move("lamp", "n2")
    cluster.run(apart)
    second = resources(cluster, "n1").move("lamp", "n3")
    with pytest.raises(CommandError, match="n2 had it and has let go, because of another move"):
        result(cluster, first)
    assert result(cluster, second).holder == "n3"
    cluster.run(10)
    assert (starts(), RUNNING) == (["n2", "n3"], {"n3"})


def test_a_move_outlasts_restarts_of_the_others_but_not_of_the_holder(lamps):
    cluster = lamps(3, 0, **MAJORITY, tags={})
    move(cluster, "n3")
    for name in "n1", "n2":
        cluster.restart(name)
        cluster.run(20)
    assert (RUNNING, starts()) == ({"n3"}, ["n3"])
    cluster.restart("n3")
    cluster.run(20)
    assert starts() == ["n1"]


def test_without_a_quorum_a_resource_moves_to_a_candidate_that_does_not_vote(lamps):
    cluster = lamps(7, 0)
    move(cluster, "n7")
    cluster.run(16)
    assert (starts(), listed(cluster, "n6").holder) == (["n7"], "n7")


def test_after_a_partition_the_member_that_it_was_moved_to_keeps_it(lamps):
    cluster = lamps(2, 2)
    move(cluster, "n2")
    with cluster.partition("n2", "n3"):
        cluster.run(10)
        assert len(RUNNING) == 2
    cluster.run(20)
    assert {"n2"} == RUNNING


@pytest.mark.parametrize(
    ("name", "to", "cause"),
    [
        ("lamp", "n9", "there is no member 'n9'"),
        ("lump", "n2", "n2 is not configured for a resource 'lump'; did you mean 'lamp'"),
        ("lamp", "n4", "n4 is not configured for a resource 'lamp'"),
        ("lamp:lamp", "n2", "lamp has not moved to n2: n2 is excluded by its health"),
        ("lamp", "n3", "lamp has not moved to n3: n3 is drained"),
    ],
)
def test_a_move_that_cannot_work_is_refused_and_disturbs_nobody(lamps, name, to, cause):
    cluster = lamps(tags={"role": "lamp", "health": ""})
    cluster.update_tags("n2", health="critical")
    drain(cluster, "n3")
    with pytest.raises(CommandError, match=cause):
        move(cluster, to, name)
    cluster.run(10)
    assert (RUNNING, starts()) == ({"n1"}, [])


def test_a_move_to_a_member_that_reaches_no_quorum_disturbs_nobody(lamps):
    cluster = lamps(**MAJORITY)
    with cluster.simulation.cut(["n1", "n2"], ["n3"]):
        with pytest.raises(CommandError, match="2 s: its quorum is 2, and n3 reaches only n3"):
            move(cluster, "n3", timeout=2)
        cluster.run(5)
    cluster.run(20)
    assert (RUNNING, starts()) == ({"n1"}, [])


@pytest.mark.parametrize(
    ("failing", "cause"),
    [
        (("n1", "lost"), "within 5 s: n1 is still releasing it: lost is broken"),
        (("n3", "gained"), "n3 has lamp, but cannot start it: gained is broken"),
    ],
)
def test_a_move_names_the_program_that_fails(lamps, failing, cause):
    cluster = lamps()
    FAILING.add(failing)
    with pytest.raises(CommandError, match=cause):
        move(cluster, "n3", timeout=5)


def test_a_move_to_a_member_whose_start_already_fails_keeps_the_resource_there(lamps):
    cluster = lamps(tags={"role": "lamp", "health": ""})
    FAILING.add(("n2", "gained"))
    for name in ("n3", "n1"):
        cluster.update_tags(name, health="critical")
        cluster.run(10)
    with pytest.raises(CommandError, match="n2 has lamp, but cannot start it"):
        move(cluster, "n2")
    cluster.update_tags("n1", health="")
    cluster.run(60)
    FAILING.clear()
    cluster.run(70)
    assert sorted(RUNNING) == ["n2"]


def test_the_move_of_a_group_waits_for_its_followers(serf_cluster):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.seconds = {"+address": 1.0}
    programs.load("roles", {"role": table("role", prefer=["n1"])})
    programs.load("addresses", {"address": table("address", follows="role")})
    cluster.load(Bystander, on="n3")
    cluster.run(15)
    programs.story()
    with pytest.raises(CommandError, match="it is in the group of role: move that"):
        move(cluster, "n2", "address")
    move(cluster, "n2", "role")
    assert programs.story() == "-address@n1 -role@n1 +role@n2 +address@n2"
    programs.failing = {"+address@n3"}
    with pytest.raises(CommandError, match="n3 has role, but cannot start address"):
        move(cluster, "n3", "role")


def test_over_http_everybody_lists_and_an_administrator_moves(lamps):
    cluster = lamps(**MAJORITY)
    cluster.load("http", tokens=TOKENS, anonymous="read")

    def asked(method, path, body=None, token="admin"):
        client = Client(cluster)
        client.send(method, path, body, token=token)
        while not client.has_reply:
            cluster.run(0.1)
        return client.reply()

    move_to = partial(asked, "POST", "/v1/resources/move")
    assert move_to({"name": "lamp", "to": "n3"}, "write").status == 403
    refused = move_to({"name": "lamp", "to": "n9"})
    assert (refused.status, refused.json["detail"]) == (409, "there is no member 'n9'")
    moved = move_to({"name": "lamp", "to": "n3", "timeout": "5s"}).json
    assert (moved["holder"], moved["returns_to"], starts()) == ("n3", "n1", ["n3"])
    (found,) = asked("GET", "/v1/resources", token="").json["resources"]
    assert (found["holder"], found["since"][-1]) == ("n3", "Z")


# Draining.


@pytest.mark.parametrize("settings", [{}, MAJORITY, {"sticky": True}, {"own_process": True}])
def test_a_drain_ends_when_the_successor_runs_the_resource(lamps, settings):
    cluster = lamps(**settings)
    began = cluster.now
    assert drain(cluster, "n1") == []
    assert (RUNNING, starts()) == ({"n2"}, ["n2"])
    assert cluster.now - began < 1
    cluster.run(20)
    assert starts() == []


def test_a_drained_node_votes_but_takes_nothing_until_the_drain_ends(lamps):
    cluster = lamps(**MAJORITY)
    assert drain(cluster, "n2") == []
    cluster.stop("n1")
    cluster.run(5)
    assert starts() == ["n3"]
    resources(cluster, "n2").set_drained(is_drained=False)
    cluster.run(5)
    assert starts() == ["n2"]


def test_a_sole_candidate_keeps_the_resource_until_there_is_another(lamps):
    cluster = lamps(2)
    assert drain(cluster, "n2") == []
    assert drain(cluster, "n1") == ["lamp lamp stays on n1: no other candidate can take it (n2)"]
    assert {"n1"} == RUNNING
    resources(cluster, "n2").set_drained(is_drained=False)
    cluster.run(3)
    assert (RUNNING, starts()) == ({"n2"}, ["n2"])


@pytest.mark.parametrize(
    ("failing", "cause"),
    [
        (("n1", "lost"), "n1 is still releasing it: lost is broken"),
        (("n2", "gained"), "n2 is still taking it: gained is broken"),
    ],
)
def test_a_drain_that_does_not_end_names_the_cause(lamps, failing, cause):
    cluster = lamps()
    FAILING.add(failing)
    assert drain(cluster, "n1", timeout=2) == [f"lamp lamp is not handed over: {cause}"]
    FAILING.clear()
    assert result(cluster, ensureDeferred(resources(cluster, "n1").handed_over(10))) == []
    assert {"n2"} == RUNNING


def test_a_key_without_a_lease_is_given_up_in_a_drain_but_cannot_be_moved(serf_cluster):
    cluster = serf_cluster(2)
    mine = {}
    for bystander in cluster.load(Bystander, on=cluster.names):
        name, owners = bystander.agent.name, Owners(bystander.agent, prefer=["n1"])
        owners.on_change(lambda name=name, owners=owners: mine.update({name: owners.mine("x")}))
    cluster.run(1)
    with pytest.raises(CommandError, match="it has no lease"):
        move(cluster, "n2", "x")
    assert drain(cluster, "n1") == []
    assert mine == {"n1": False, "n2": True}
    resources(cluster, "n1").set_drained(is_drained=False)
    cluster.run(2)
    assert (mine, dict(cluster.member("n1").tags)) == ({"n1": True, "n2": False}, {})


@pytest.mark.parametrize("stays", [True, False])
def test_the_drain_of_a_key_without_a_lease_waits_for_a_newcomer(serf_cluster, stays):
    cluster = serf_cluster(1)
    owners = Owners(cluster.load(Bystander).agent, prefer=["n1"])
    owners.on_change(lambda: owners.mine("x"))
    cluster.run(15)
    cluster.join("n2")
    resources(cluster, "n1").set_drained(is_drained=True)
    kept = []
    ensureDeferred(resources(cluster, "n1").handed_over(30)).addCallback(kept.append)
    cluster.run(2)
    assert kept == []
    if not stays:
        cluster.leave("n2")
    cluster.run(10)
    assert kept == [[] if stays else ["bystander x stays on n1: it has no other candidate"]]


def test_status_says_that_all_candidates_are_drained(lamps):
    cluster = lamps(2)
    drain(cluster, "n2")
    cluster.stop("n1")
    cluster.run(20)
    assert problems(cluster, "n2") == [
        "lamp lamp has no holder: no candidate takes it; drained or stopping: n2"
    ]


def test_a_drained_node_does_not_leave_a_resource_to_a_serf_agent(lamps):
    cluster = lamps(2)
    acks_only(cluster, "n2")
    cluster.run(5)
    assert drain(cluster, "n1") == ["lamp lamp stays on n1: no other candidate can take it (n2)"]
    cluster.run(10)
    assert {"n1"} == RUNNING


def test_status_names_a_candidate_that_lacks_the_table(lamps):
    cluster = lamps(2)
    cluster.update_tags("n3", role="lamp")
    cluster.run(30)
    assert problems(cluster, "n1") == [
        "lamp lamp: n3 has its tags, but lacks its table or has other `tags` in it"
    ]


def test_a_plugins_own_holder_keeps_the_lease_if_its_stop_outlasts_the_daemon(serf_cluster):
    cluster = serf_cluster(3, hook_timeout="2s")
    first, second, _ = cluster.load(Lamp, on=cluster.names, prefer=cluster.names, **MAJORITY)
    cluster.run(11)
    first.step, began = lambda _: first.agent.sleep(25), cluster.now
    with cluster.errors_allowed():
        cluster.stop("n1")
    cluster.run(began + 29 - cluster.now)
    assert second.holder.state == "released"
    cluster.run(3)
    assert second.holder.state == "held"
