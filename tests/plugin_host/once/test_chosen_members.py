"""`once` with events for chosen members."""

import pytest
from twisted.internet.defer import Deferred

from plugins.webhook.events.ledger import key_of
from serfd.client.envelopes import envelope
from serfd.hooks import UserEvent
from serfd.plugin_host.once.change_history import digest_of
from tests.plugin_host.once.site import Site
from tests.plugin_host.snapshots import snapshots

__all__ = ["snapshots"]


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(4, hook_timeout="5m")


def test_one_of_the_chosen_members_calls(cluster):
    site = Site(cluster)
    site.send("v1", "n3", "n4")
    assert site.calls in (["n3:v1"], ["n4:v1"])


def test_a_member_that_is_not_chosen_holds_nothing_up(cluster):
    site = Site(cluster)
    site.slow = {"v1"}
    site.send("v1", "n2")
    site.send("v2", "n3")
    assert site.calls == ["n2:v1", "n3:v2"]
    site.slow.clear()


def test_events_that_share_a_member_keep_their_order(cluster):
    site = Site(cluster)
    site.slow = {"v1"}
    site.send("v1", "n2")
    site.send("v2", "n2", "n3")
    site.send("v3")
    assert site.calls == ["n2:v1"]
    site.slow.clear()
    cluster.run(5)
    assert [call[3:] for call in site.calls] == ["v1", "v2", "v3"]


@pytest.mark.parametrize("seed", range(4))
def test_events_that_share_a_member_do_not_overlap_even_if_none_is_older(serf_cluster, seed):
    cluster = serf_cluster(4, seed=seed, hook_timeout="5m")
    site = Site(cluster)
    site.slow = {"v1", "v2"}
    simulation = cluster.simulation
    for sender, payload in ("n1", b"v1"), ("n2", b"v2"):  # both get the same Lamport time
        name = envelope("deploy", [sender, "n3"], None)
        simulation.user_event(sender, name, payload, coalesce=False)
    simulation.pass_time(5)
    begun = list(site.calls)
    site.slow.clear()
    cluster.run(5)
    assert (len(begun), len(site.calls)) == (1, 2), begun


def test_an_event_that_was_coalescing_waits_for_a_newer_call_that_shares_a_member(cluster):
    site = Site(cluster)
    site.slow = {"v2"}
    site.send("v1", "n3", "n4", coalesce=True, wait=0.1)
    site.send("v2", "n1", "n3", wait=10)
    begun = list(site.calls)
    site.slow.clear()
    cluster.run(5)
    assert (begun, len(site.calls)) == (["n1:v2"], 2)


def test_an_event_waits_for_an_older_one_that_its_member_has_left_to_another(cluster):
    site = Site(cluster)
    site.slow, site.broken = {"v1"}, {"n1:v1"}
    with cluster.errors_allowed():
        site.send("v1", "n1", "n2")
        site.send("v2", "n1")
        assert site.calls == ["n1:v1", "n2:v1"]
        site.slow.clear()
        cluster.run(5)
    assert site.calls[2:] == ["n1:v2"]


def test_a_receipt_stands_only_for_events_with_the_same_choice(cluster):
    site = Site(cluster)
    site.send("v1", "n2", "n3", coalesce=True, wait=0.1)
    site.send("v2", "n2", coalesce=True, wait=10)
    assert [call[3:] for call in site.calls] == ["v1", "v2"]


def test_a_chosen_event_differs_from_a_plain_one_that_has_its_envelope_as_the_name():
    name = envelope("deploy", ["n1"], None)
    chosen = UserEvent(7, "deploy", b"v1", coalesce=False, envelope=name)
    unopened = UserEvent(7, name, b"v1", coalesce=False)
    assert digest_of(chosen) != digest_of(unopened)
    assert key_of("user", chosen) != key_of("user", unopened)


def test_a_stop_does_not_leave_an_event_to_members_that_are_not_chosen(cluster):
    site = Site(cluster, durable=False)
    site.slow = {"v1"}
    site.send("v1")
    caller = site.calls[0][:2]
    site.send("v2", caller)
    with cluster.errors_allowed():
        cluster.stop(caller)
    site.slow.clear()
    assert "left to other members" not in cluster.log
    assert "events are dropped" in cluster.log


@pytest.fixture
def pair(serf_cluster, tmp_path, snapshots):
    return serf_cluster(2, state_dir=str(tmp_path / "state"))


def test_an_event_that_has_waited_for_its_member_does_not_run_after_a_newer_one(pair):
    site = Site(pair)
    site.send("v0")
    pair.stop("n2")
    site.send("v1", "n2")
    site.send("v2", wait=30)
    pair.restart("n2")
    site.send("v3", "n2")
    assert site.calls == ["n1:v0", "n1:v2", "n2:v3"]
    assert "waited for this member" in site.listed("n2")["v1"]


def test_that_holds_for_a_restart_that_nobody_has_noticed(pair):
    site = Site(pair)
    site.send("v0")
    daemon = pair._hosts["n2"].daemon
    stopped = Deferred.fromCoroutine(daemon.stop())  # its node still answers, and stores events
    site.send("v1", "n2")
    site.send("v2")
    assert stopped.called
    pair.simulation.stop("n2")
    pair._hosts["n2"].end()
    pair.restart("n2")
    site.wait(5)
    assert site.calls == ["n1:v0", "n1:v2"]
    assert list(site.listed("n2")) == ["v1"]


@pytest.mark.parametrize(("name", "chosen"), [("report", ()), ("deploy", ("n1",))])
def test_it_runs_after_events_of_another_name_or_for_other_members(pair, name, chosen):
    site = Site(pair)
    site.send("v0")
    pair.stop("n2")
    site.send("v1", "n2")
    site.send("v2", *chosen, name=name, wait=30)
    pair.restart("n2")
    site.wait(5)
    assert site.calls == ["n1:v0", "n1:v2", "n2:v1"]


def test_a_job_that_is_sent_to_a_member_behind_a_partition_still_runs(cluster):
    site = Site(cluster)
    with cluster.simulation.partition(["n2", "n3"]):
        cluster.run(60)
        for version in b"v1", b"v2", b"v3":
            name = envelope("deploy", ["n1", "n2"], None)
            cluster.simulation.user_event("n3", name, version, coalesce=False)
        cluster.run(20)
        site.slow = {"backup"}  # meanwhile, n1 learns of those calls
        site.send("backup", "n2", name="backup")
        site.send("v4", "n2")
    site.wait(120)
    site.slow.clear()
    site.wait(10)
    assert site.calls == ["n2:v1", "n2:v2", "n2:v3", "n2:backup", "n2:v4"]


def test_a_job_that_gossip_brings_late_to_a_living_member_still_runs(cluster):
    site = Site(cluster)
    site.send("v1", "n2", coalesce=True, wait=0)
    site.send("v2", wait=10)
    assert site.calls == ["n1:v2", "n2:v1"]
