"""Faults that seeded runs have found, each as the steps that lead to it."""

from functools import partial

from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.events import Status
from serfd.protocol.serf.members import LEAVING_MAX
from serfd.sim import checks
from serfd.sim.cluster import Cluster
from tests.sim.clusters import make


def addresses(cluster, name, seen_by):
    return {cluster.processes[key].node.member(name).address for key in seen_by}


def test_a_dead_member_that_had_two_addresses_does_not_move_between_them():
    cluster = make(6, 1)
    west, east = ["n0", "n1", "n2"], ["n3", "n4"]
    first = cluster.processes["n5"]
    twin = cluster.start("twin", name="n5")
    with cluster.partition([*west, "twin"]):
        cluster.join("twin", "n0")
        cluster.run_until(lambda: addresses(cluster, "n5", west) == {str(twin.address)}, 15)
        assert addresses(cluster, "n5", east) == {str(first.address)}
        cluster.kill("n5")
        cluster.kill("twin")
    died_at = cluster.now
    cluster.join("n0", "n3")
    cluster.run(60)
    assert cluster.statuses("n5") == {Status.FAILED}
    assert [one for one in cluster.happened("member-update") if one.time > died_at] == []


def test_a_join_is_reported_although_new_tags_are_coalesced_with_it():
    cluster = Cluster(3, 1, config=Config(coalesce_period=Seconds(3.0)))
    cluster.run(5)
    cluster.start("n3")
    cluster.join("n3", "n0")
    cluster.run(0.2)
    cluster.update_tags("n3", {"role": "db"})
    cluster.run(5)
    assert {one.who for one in cluster.happened("member-join", about="n3")} == {*cluster.processes}
    for process in cluster.running:
        assert checks.reports(process, coalesced=True) is None


def test_a_member_that_is_back_through_a_node_that_missed_its_leave_does_not_stay_leaving():
    cluster = make(3, 1)
    cluster.run(5)
    seen_by_n2 = partial(cluster.statuses, "n0", seen_by=["n2"])
    with cluster.partition(["n1"]):
        # n2 hears that n0 leaves, but n0 crashes before its farewell.
        cluster.leave("n0")
        cluster.run_until(lambda: seen_by_n2() == {Status.LEAVING}, 1, every=0.0001)
        cluster.kill("n0")
    with cluster.partition(["n2"]):
        # The clock of n1 has not seen the leave intent, so the join intent of n0 is no later.
        cluster.restart("n0", rejoin=False)
        cluster.join("n0", "n1")
        cluster.run(2)
    cluster.run(LEAVING_MAX / 2)
    assert seen_by_n2() == {Status.LEAVING}
    cluster.run(LEAVING_MAX)
    assert cluster.statuses("n0") == {Status.ALIVE}


def test_a_member_that_leaves_before_its_name_has_moved_stays_left():
    cluster = make(5, 1)
    cluster.run(10)
    cluster.kill("n3")
    cluster.restart("n3", new_address=True)
    cluster.run(1)
    cluster.leave("n3")
    cluster.run(60)
    assert cluster.statuses("n3") == {Status.LEFT}
