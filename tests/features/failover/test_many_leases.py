"""Many leases on one node share packets, and take a short path while nothing happens."""

from heapq import heappop

import pytest
from msgspec.structs import replace

from serfd.features.failover.leases.lease_driver import LeaseDriver
from serfd.features.failover.protocol.routine import Routine
from serfd.sim.agenda import Agenda
from tests.features.failover.many_leases import Keys, with_keys

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seconds", [2, 15], ids=["renewals", "surveys too"])
def test_ten_leases_need_hardly_more_packets_than_one(serf_cluster, seconds):
    def packets(count):
        with_keys(cluster := serf_cluster(3), count)
        before = cluster.simulation.packets
        cluster.run(seconds)
        return cluster.simulation.packets - before

    assert packets(10) <= packets(1) + 4


def test_renewals_that_change_nothing_take_no_full_step(serf_cluster, monkeypatch):
    plugins, steps = with_keys(cluster := serf_cluster(3), 1), []
    cluster.run(10)  # The members have settled.
    step = LeaseDriver._step_once
    monkeypatch.setattr(
        LeaseDriver, "_step_once", lambda driver: (steps.append(driver), step(driver))
    )
    cluster.run(30)
    assert [plugin.leases["0"].holder for plugin in plugins] == ["n1"] * 3
    assert len(steps) == 2 * 3  # of 180: one on each member in 15 s


def test_a_standby_whose_holder_seems_to_expire_sooner_only_moves_its_timer(
    serf_cluster, monkeypatch
):
    """On a real clock it seems so whenever a vote is delivered faster than the one before."""
    lease, steps = with_keys(serf_cluster(3), 1)[1].leases["0"], []
    monkeypatch.setattr(LeaseDriver, "_step_once", lambda driver: steps.append(driver))
    own = lease._known.own
    lease._driver._voted(replace(own, local=replace(own.local, remaining=0.5)))
    assert steps == []
    assert lease._driver._timer.due == pytest.approx(lease._now() + 0.5, abs=1e-3)


def test_a_vote_that_only_names_other_rivals_takes_a_full_step(serf_cluster, monkeypatch):
    lease, steps = with_keys(serf_cluster(3), 1)[1].leases["0"], []
    monkeypatch.setattr(LeaseDriver, "_step_once", lambda driver: steps.append(driver))
    lease._driver._voted(replace(lease._known.own, rivals=("n3", "n1")))
    assert steps == [lease._driver]


def test_ballots_are_repeated_less_often_while_votes_are_late_but_not_while_they_are_lost(
    serf_cluster,
):
    def ballots(fault):
        plugin, *_ = with_keys(cluster := serf_cluster(3), 1)
        known = plugin.leases["0"]._known
        with fault(cluster.simulation):
            cluster.run(1.5)
            before = known.number
            cluster.run(1.4)
        assert [is_held for *_, is_held in plugin.changes][-1:] == [True]
        return known.number - before

    assert ballots(lambda simulation: simulation.slow("n1", 0.2)) <= 2
    assert ballots(lambda simulation: simulation.cut(["n2", "n3"], ["n1"])) >= 5


def test_late_votes_do_not_make_renewals_take_full_steps(serf_cluster, monkeypatch):
    plugins, steps = with_keys(cluster := serf_cluster(3), 1), []
    step = LeaseDriver._step_once
    with cluster.simulation.slow("n1", 0.2):
        cluster.run(10)
        monkeypatch.setattr(
            LeaseDriver, "_step_once", lambda driver: (steps.append(driver), step(driver))
        )
        cluster.run(30)
    assert plugins[0].leases["0"].is_held
    assert len(steps) <= 12


def test_a_holder_that_expects_to_be_asked_renews_often_again_once_votes_are_in_time(
    serf_cluster, monkeypatch
):
    lease = with_keys(cluster := serf_cluster(3), 1)[0].leases["0"]
    monkeypatch.setattr(lease._state.succession, "expects_asker", lambda: True)
    cluster.run(lease.terms.survey)

    def ballots_in_three_seconds():
        before = lease._known.number
        cluster.run(3)
        return lease._known.number - before

    usual = ballots_in_three_seconds()
    with cluster.simulation.slow("n1", 0.2):
        assert ballots_in_three_seconds() < usual / 2
    cluster.run(1)
    assert ballots_in_three_seconds() == pytest.approx(usual, abs=1)


def starve(cluster, monkeypatch, seconds):
    """Let each full step take so long on a core that all nodes share. Return the list of steps."""
    steps, step = [], LeaseDriver._step_once

    def slow_step(driver):
        steps.append(driver)
        cluster.simulation._agenda.now += seconds
        step(driver)

    def run_late(agenda, end):
        while agenda._queue and max(agenda._queue[0][0], agenda.now) <= end:
            due, _, function, args = heappop(agenda._queue)
            agenda.now = max(agenda.now, due)
            function(*args)
        agenda.now = max(agenda.now, end)

    monkeypatch.setattr(LeaseDriver, "_step_once", slow_step)
    monkeypatch.setattr(Agenda, "run_to", run_late)
    return steps


def test_leases_that_wait_for_voters_leave_most_of_a_slow_core_free(serf_cluster, monkeypatch):
    [plugin] = (cluster := serf_cluster(1)).load(Keys, on=["n1"])
    steps = starve(cluster, monkeypatch, 0.02)
    for key in range(15):
        plugin.add(str(key))
    cluster.run(30)
    assert len(steps) * 0.02 < 30 / 3


@pytest.mark.parametrize(
    "fault",
    [
        lambda cluster: cluster.partition("n1"),
        lambda cluster: cluster.partition("n3"),
        lambda cluster: cluster.simulation.cut(["n2", "n3"], ["n1"]),
        lambda cluster: cluster.simulation.lossy(0.4),
        lambda cluster: cluster.simulation.slow("n1", 0.4),
    ],
    ids=["holder cut off", "standby cut off", "votes lost", "loss", "lag"],
)
def test_the_short_path_changes_nothing_that_a_plugin_sees(serf_cluster, monkeypatch, fault):
    def changes():
        plugins = with_keys(cluster := serf_cluster(3), 1)
        with fault(cluster):
            cluster.run(12)
        cluster.run(15)
        return [plugin.changes for plugin in plugins], cluster.simulation.packets

    with_short_path = changes()
    monkeypatch.setattr(Routine, "begin", lambda *_: None)
    assert changes() == with_short_path
