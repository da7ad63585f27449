"""A member that has ended is alive again only if it answers, and nobody lists it for long."""

import pytest
from msgspec.structs import replace

from serfd.config.durations import Seconds
from serfd.events import Status
from serfd.sim import checks
from serfd.sim.cluster import Cluster
from tests.sim.clusters import agreed, make, plain, seeds

ASLEEP = 70.0
"""Longer than it takes to detect a crash and to drop the member from the table of gossip."""


def joins_of(cluster, name, since):
    return [one.who for one in cluster.happened("member-join", about=name) if one.time >= since]


def sleep_through_two_ends(cluster, seconds=ASLEEP):
    with cluster.partition(["n0"]):
        cluster.pause("n0", seconds)
        cluster.kill("n1")
        cluster.leave("n2")
        cluster.pass_time(seconds - 0.01)


@pytest.mark.parametrize("seconds", [20.0, ASLEEP])
def test_a_node_that_wakes_up_revives_nobody_and_corrects_its_own_list(seconds):
    cluster = make(5, 1)
    sleep_through_two_ends(cluster, seconds)
    woke_at = cluster.now
    cluster.pass_time(2)
    assert (cluster.statuses("n1"), cluster.statuses("n2")) == ({Status.FAILED}, {Status.LEFT})
    agreed(cluster, 3)
    assert joins_of(cluster, "n1", woke_at) == joins_of(cluster, "n2", woke_at) == []


def test_that_also_holds_once_the_others_have_reaped_the_members():
    soon = Seconds(20.0)
    cluster = Cluster(5, 1, config=replace(plain(), reconnect_timeout=soon, tombstone_timeout=soon))
    sleep_through_two_ends(cluster)
    woke_at = cluster.now
    cluster.pass_time(2)
    for name in ("n1", "n2"):
        assert cluster.statuses(name) == {Status.NONE, Status.FAILED}
        assert joins_of(cluster, name, woke_at) == []


@pytest.mark.slow
def test_a_node_that_joined_after_the_end_does_not_believe_the_sleeper_either():
    cluster = make(5, 1)
    cluster.after(ASLEEP - 5, lambda: cluster.join(cluster.start("new").key, "n3"))
    sleep_through_two_ends(cluster)
    cluster.join("new", "n0")
    cluster.pass_time(5)
    assert cluster.statuses("n0") == {Status.ALIVE}
    assert "new" not in joins_of(cluster, "n1", 0) + joins_of(cluster, "n2", 0)


def test_a_node_that_joined_during_the_suspicion_does_not_believe_the_sleeper_either():
    cluster = make(4, 1)
    wakes_at = cluster.now + ASLEEP
    with cluster.partition(["n0"]):
        cluster.pause("n0", ASLEEP)
        # Late, because any state exchange after the verdict would tell the newcomer of it.
        cluster.pass_time(ASLEEP - 8)
        cluster.kill("n1")
        cluster.run_until(lambda: "n1" in cluster.processes["n3"].suspects, 4)
        cluster.start("new")
        cluster.join("new", "n3")
        cluster.pass_time(wakes_at - cluster.now - 0.01)
    assert cluster.statuses("n1", seen_by=["n2", "n3"]) == {Status.FAILED}
    cluster.join("new", "n0")
    cluster.pass_time(5)
    assert cluster.statuses("n0") == {Status.ALIVE}
    assert "new" not in joins_of(cluster, "n1", 0)


@pytest.mark.slow
@pytest.mark.parametrize("late", ["n0", "n3"])
def test_a_newcomer_trusts_no_list_with_the_dead_whichever_answer_comes_first(late):
    cluster = make(8, 1)
    sleep_through_two_ends(cluster)
    cluster.pass_time(0.1)
    cluster.config = replace(cluster.config, retry_join=["n0", "n3"])
    node = cluster.start("new").node
    with cluster.slow(late, 0.02):
        cluster.join("new", "n0", "n3")
        cluster.run_until(lambda: node.trust, 2, every=0.01)
    assert node.status_counts()[Status.ALIVE] == 7


@pytest.mark.slow
def test_a_rumour_from_an_earlier_life_does_not_outbid_the_end_of_a_later_one():
    cluster = make(5, 1)
    for number in range(5):
        cluster.update_tags("n1", {"n": str(number)})
    cluster.run(1)
    with cluster.partition(["n0"]):
        cluster.pause("n0", ASLEEP + 20)
        cluster.kill("n1")
        cluster.pass_time(ASLEEP)
        cluster.restart("n1")
        cluster.pass_time(2)
        cluster.kill("n1")
        cluster.pass_time(17.99)
    woke_at = cluster.now
    cluster.pass_time(5)
    assert joins_of(cluster, "n1", woke_at) == []


@pytest.mark.parametrize("obstacle", ["nothing", "a broken link", "no UDP"])
def test_a_member_that_really_returns_is_believed(obstacle):
    cluster = make(4, 1)
    cluster.kill("n1")
    cluster.pass_time(ASLEEP)
    blocked = {"nothing": [], "a broken link": ["n0"], "no UDP": ["n0", "n2", "n3"]}[obstacle]
    with cluster.cut(blocked, ["n1"], packets_only=obstacle == "no UDP"):
        cluster.restart("n1", rejoin=False)
        cluster.join("n1", "n2")
        limit = 0.1 if obstacle == "nothing" else 2 * cluster.config.gossip.push_pull_interval
        cluster.run_until(lambda: cluster.statuses("n1") == {Status.ALIVE}, limit)


@pytest.mark.parametrize("seed", seeds(1, 2, 3, 4))
def test_a_suspect_that_answers_over_tcp_is_not_declared_failed(seed):
    cluster, others = make(4, seed), ["n0", "n2", "n3"]
    with (
        cluster.cut(others, ["n1"], packets_only=True),
        cluster.cut(["n1"], others, packets_only=True),
    ):
        with cluster.cut(["n1"], ["n2"]):
            cluster.run_until(lambda: cluster.processes["n1"].suspects, 10)
        cluster.pass_time(60)
        assert cluster.happened("member-failed") == []


@pytest.mark.slow
def test_a_node_that_was_cut_off_does_not_get_a_member_failed_that_pauses():
    cluster = make(5, 1)
    with cluster.partition(["n0"]):
        cluster.run(ASLEEP)
    cluster.pause("n1", 3)
    cluster.join("n0", "n2", "n3", "n4")
    cluster.run(10)
    assert {one.who for one in cluster.happened("member-failed", about="n1")} == {"n0"}


def test_the_check_notices_a_revival():
    cluster = make(3, 1)
    cluster.kill("n1")
    cluster.run(ASLEEP)
    process = cluster.processes["n0"]
    assert checks.revivals(process, cluster.started, grace=30) is None
    first_join = next(e for _, e in process.events if "n1" in [it.name for it in e.members])
    process.events.append((cluster.now, first_join))
    assert "n0 revived n1" in checks.revivals(process, cluster.started, grace=30)
