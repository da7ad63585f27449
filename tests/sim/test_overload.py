"""A node that is short of CPU time sends less, so an overload ends (spec/heartbeats 6)."""

import math

import pytest

from serfd.ctl.agent_output import status_of, status_text
from serfd.events import Status
from serfd.protocol.effects import Connect
from serfd.protocol.gossip import lifeguard
from serfd.protocol.gossip.disputes import Dispute
from serfd.protocol.gossip.lifeguard import HOLD_MAX
from serfd.protocol.wire.swim_messages import IndirectPing, Ping
from serfd.protocol.wire.watch_messages import Heartbeat, Inquiry, encode
from tests.features.failover.many_leases import with_keys
from tests.one_node import OneNode, address
from tests.sim.clusters import make, seeds
from tests.sim.fast_clusters import fast_cluster, keys
from tests.sim.watched_member import just_after_a_heartbeat, until_failed, watched

IDLE_WORK = 26
"""The inputs and sent packets of an idle member with `fail_after = "1s"` in one second."""


def never_hold_back(monkeypatch):
    monkeypatch.setattr(lifeguard, "LATE_MIN", math.inf)


def on_one_cpu(size, seed, load):
    """Return a cluster with `fail_after` that needs this share of a CPU when idle, and the CPU."""
    cluster = fast_cluster(size, seed)
    cluster.pass_time(3)
    return cluster, cluster.share_cpu(load / size / IDLE_WORK)


def stays_calm(cluster, cpu, seconds):
    used, failures = cpu.used, len(cluster.happened("member-failed"))
    cluster.pass_time(seconds)
    is_quiet = cpu.used - used < 0.5 * seconds
    return (
        is_quiet and len(cluster.happened("member-failed")) == failures and cluster.all_list_all()
    )


def after_an_overload(seed):
    """Take 95 % of the CPU away for 20 s, and return the cluster and its CPU 20 s later."""
    cluster, cpu = on_one_cpu(30, seed, load=0.37)
    assert stays_calm(cluster, cpu, 3)
    with cpu.taken(0.95):
        cluster.pass_time(20)
    cluster.pass_time(20)
    return cluster, cpu


def stall(one, seconds):
    """Let the node's next timer fire that late."""
    one.now = one.node.next_wakeup() + seconds
    one.run_until(one.now)


def late_node(*others, probe_interval=100.0):
    """Return a node that holds back for the next two seconds."""
    one = OneNode(*others, gossip={"probe_interval": probe_interval})
    one.run_until(3, answering=others)
    one.node.wake(3)
    for _ in range(2):
        one.node.memberlist.lag.note(one.now - 0.25)
    one.take(Ping)
    return one


# The shared CPU.


def test_on_a_shared_cpu_packets_take_time_and_wait_for_each_other():
    def took(cost):
        cluster = make(6, 1)
        cluster.run(3)
        cpu, sent = cluster.share_cpu(cost), cluster.packets
        cluster.user_event("n0", "deploy")
        seconds = cluster.run_until(
            lambda: all(each.events[-1][1].name == "deploy" for each in cluster.running),
            1,
            every=0.001,
        )
        assert cost * (cluster.packets - sent) < cpu.used <= seconds + 10 * cost
        return seconds

    assert took(0.005) > took(0.00001) + 5 * 0.005


# The whole cluster.


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2, 3, 4, 5))
def test_an_overload_ends_soon_after_its_cause(seed):
    cluster, cpu = after_an_overload(seed)
    assert stays_calm(cluster, cpu, 5)
    assert not any("holding_back" in each.node.stats() for each in cluster.running)


@pytest.mark.slow
def test_among_nodes_that_never_hold_back_the_overload_goes_on(monkeypatch):
    never_hold_back(monkeypatch)
    cluster, cpu = after_an_overload(1)
    used, failures = cpu.used, len(cluster.happened("member-failed"))
    cluster.pass_time(10)
    assert cpu.used - used > 0.99 * 10
    assert len(cluster.happened("member-failed")) > failures


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
@pytest.mark.parametrize(("dead", "limit"), [(1, 1), (6, 3)])
def test_with_enough_cpu_holding_back_delays_no_verdict(monkeypatch, seed, dead, limit):
    def until_all_know():
        cluster, _ = on_one_cpu(18, seed, load=0.05)
        for key in (victims := keys(0, dead)):
            cluster.kill(key)
        return cluster.run_until(
            lambda: all(cluster.statuses(key) == {Status.FAILED} for key in victims),
            limit,
            every=0.01,
        )

    took = until_all_know()
    never_hold_back(monkeypatch)
    assert took == until_all_know()


def test_one_stall_of_all_watchers_delays_no_later_verdict():
    cluster, watchers = watched()
    for key in watchers:
        cluster.pause(key, 1.5)
    cluster.run(1.9)
    cluster.kill("w")
    assert until_failed(cluster) <= 1


@pytest.mark.parametrize("which", [0, 1, 2])
def test_one_watcher_that_holds_back_delays_no_verdict(which):
    cluster, watchers = watched()
    for _ in range(2):
        cluster.pause(watchers[which], 2)
        cluster.run(2.1)
    just_after_a_heartbeat(cluster)
    cluster.kill("w")
    assert until_failed(cluster) <= 1
    assert cluster.processes[watchers[which]].machine.lag.is_late


def test_watchers_that_have_caught_up_give_the_verdict():
    cluster, watchers = watched(3)
    for _ in range(2):
        for key in watchers:
            cluster.pause(key, 2)
        cluster.run(2.1)
    cluster.kill("w")
    assert HOLD_MAX - 1 < until_failed(cluster) < HOLD_MAX + 1
    assert not cluster.happened("member-failed", about="n0")


@pytest.mark.slow
def test_a_holder_that_holds_back_renews_its_lease_as_often_as_before(serf_cluster):
    holder, *_ = with_keys(cluster := serf_cluster(3), 1)
    known, lag = holder.leases["0"]._known, cluster.simulation.processes["n1"].machine.lag

    def ballots_in_ten_seconds(timer_delay):
        before = known.number
        for _ in range(20):
            cluster.run(0.5)
            lag.note(cluster.now - timer_delay)
        return known.number - before

    usual, changes = ballots_in_ten_seconds(0), list(holder.changes)
    assert ballots_in_ten_seconds(2) == pytest.approx(usual, abs=1)
    assert lag.is_late
    assert holder.changes == changes


@pytest.mark.slow
def test_ballots_do_not_prolong_an_overload(serf_cluster):
    holder, *_ = with_keys(cluster := serf_cluster(3), 10)
    cpu = cluster.simulation.share_cpu(0.005)
    cluster.run(5)
    usual = cpu.used
    with cpu.taken(0.97):
        cluster.run(20)
    cluster.run(15)
    used = cpu.used
    cluster.run(5)
    assert cpu.used - used < 1.5 * usual
    assert all(lease.is_held for lease in holder.leases.values())


# One node.


@pytest.mark.parametrize(
    ("stalls", "held"),
    [([], 0), ([60], 0), ([0.19] * 5, 0), ([0.25, 60], HOLD_MAX)],
)
def test_a_node_holds_back_after_two_late_timers_for_a_limited_time(stalls, held):
    one = OneNode("n2")
    for seconds in stalls:
        stall(one, seconds)
    assert one.node.memberlist.lag.stretch(0) == pytest.approx(held)


def test_the_delays_of_late_timers_add_up():
    assert late_node("n2").node.memberlist.lag.stretch(0) == 4 * (0.25 + 0.25)


def test_a_second_stall_counts_while_the_node_reads_what_has_arrived_meanwhile():
    one = OneNode("n2")
    stall(one, 1)
    assert not one.node.memberlist.lag.is_late
    one.now += 30
    one.hear(Ping(1, "n1"))
    assert one.node.memberlist.lag.is_late


def test_stalls_that_are_far_apart_do_not_add_up():
    one = OneNode("n2")
    for _ in range(3):
        stall(one, 0.5)
        assert not one.node.memberlist.lag.is_late
        one.run_until(one.now + 2.1, answering=["n2"])


@pytest.mark.parametrize(
    "message", [Heartbeat(1000, wants_offer=False, second="n3"), Inquiry("n2", 1000)]
)
def test_a_late_node_pings_no_silent_member_until_it_has_caught_up(message):
    one = late_node("n2", "n3")
    sender = "n3" if isinstance(message, Inquiry) else "n2"
    one.hear(Ping(0, "n1", source_node=sender, watch=encode(message)))
    one.take(Ping)
    one.run_until(4.99)
    assert not one.take(Ping)
    one.run_until(5.5)
    assert [to for to, _ in one.take(Ping)].count("n2") >= 13


def test_a_hold_that_is_short_for_the_members_fail_after_stops_no_ping():
    one = late_node("n2", "n3")
    one.hear(Ping(0, "n1", source_node="n3", watch=encode(Inquiry("n2", 20_000))))
    one.run_until(4.99)
    assert [to for to, _ in one.take(Ping)].count("n2") == 3


def test_a_late_node_pings_a_disputed_member_less_often():
    one = late_node("n2", "n3", probe_interval=1.0)
    dispute = Dispute(one.node.memberlist.table.get("n3"), lambda _: None, is_thorough=False)
    one.node.memberlist.disputes.add(dispute)
    one.collect()
    for until, pings in ((4.99, 1), (6, 4)):
        one.run_until(until)
        assert [ping.seq for _, ping in one.take(Ping)].count(dispute.seq) == pings


def test_a_late_node_waits_longer_for_an_ack_before_it_asks_others():
    one = late_node("n2", "n3", probe_interval=1.0)
    one.run_until(4.99)
    assert not one.take(IndirectPing)
    one.run_until(5.01)
    assert one.take(IndirectPing)


def test_a_late_node_whose_probe_waits_for_a_dead_member_does_not_seem_cut_off():
    one = late_node("n2", "n3", probe_interval=1.0)
    for tenth in range(31, 120):
        one.run_until(tenth / 10, answering=["n3"])
        one.node.memberlist.lag.note(one.now - 1)
        assert not one.node.memberlist.contact.is_lost


def test_a_late_node_checks_its_connectivity_with_few_members():
    one = late_node(*keys(2, 40))
    for now, pings in ((3, 2), (5.1, 32)):
        one.node.wake(now)
        one.node.memberlist.contact.check()
        one.collect()
        assert len(one.take(Ping)) == pings


def test_a_late_node_exchanges_state_with_one_member_at_a_time():
    one = late_node(*(others := ["n2", "n3", "n4"]))
    requests = one.node.memberlist.state_requests
    for name in others:
        requests.ask(address(name))
    requests.ask_any()
    one.run_until(4.99)
    assert len(one.take_effects(Connect)) == 1
    one.node.wake(5.1)
    for name in others:
        requests.ask(address(name))
    assert len(one.take_effects(Connect)) == 3


def test_status_shows_that_a_node_holds_back_while_it_does():
    def status():
        return status_of({"agent": {"name": "n1"}, "serf": one.node.stats()}, [])

    one = late_node("n2")
    assert status()["holding_back"] is True
    assert "Holding back:  short of CPU time" in status_text(status())
    one.node.wake(5.1)
    assert "holding_back" not in status()
    assert "Holding back" not in status_text(status())
