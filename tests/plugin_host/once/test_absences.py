"""With `once`, a member that returns runs no event that later ones have passed, but lists it."""

import pytest
from twisted.internet.defer import Deferred

from serfd.features.status.rpc_commands import change_delivery
from serfd.plugin_host.delivery.row import id_of
from serfd.testing import plugin_node, virtual_machine
from serfd.testing.virtual_daemon import JoinOnce
from tests.plugin_host.dead_letters.operating import session_on
from tests.plugin_host.once.site import Site
from tests.plugin_host.snapshots import snapshots

__all__ = ["snapshots"]

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("snapshots")]
PASSED = "not run: later events have passed it while this member was away"


@pytest.fixture
def pair(serf_cluster, tmp_path, monkeypatch):
    """A restarted member rejoins through its snapshot."""
    cluster = serf_cluster(2, state_dir=str(tmp_path / "state"), hook_timeout="5m")
    cluster.run(5)
    monkeypatch.setattr(plugin_node, "JoinOnce", lambda agent, seeds: JoinOnce(agent, []))
    with cluster.errors_allowed():
        yield cluster
        cluster.run(1)


def kill(site, name):
    site.cluster.simulation.kill(name)
    site.cluster._hosts.node(name).end()


def restart(site, *names):
    for name in names:
        site.cluster.restart(name)
    site.wait(40)


def kill_n2_with_stop(pair, **table):
    """Return a site where the event `stop` is stored on n2, and has failed on n1."""
    site = Site(pair, **table)
    site.wait(10)
    site.slow, site.broken = {"first"}, {"n1:stop"}
    site.send("first", name="first")
    site.send("stop", name="stop")
    kill(site, "n2")
    site.slow.clear()
    site.wait(40)
    assert site.calls == ["n1:first", "n1:stop"]
    site.calls.clear()
    return site


def kill_n2_with_own_event(site):
    """Only n2 has the event `stop`, which waits there behind a call of n1."""
    site.wait(10)
    site.slow = {"first"}
    site.send("first", name="first")
    with site.cluster.simulation.partition(["n2"]):
        site.cluster.simulation.user_event("n2", "stop", b"stop", coalesce=False)
        site.wait(1)
        kill(site, "n2")
    site.slow.clear()
    site.wait(40)
    site.calls.clear()


@pytest.mark.parametrize("table", [{}, {"durable": True}], ids=str)
@pytest.mark.parametrize("restarts", [["n2"], ["n1", "n2"]], ids=" ".join)
def test_an_event_that_the_other_has_given_up_does_not_run_after_a_later_one(pair, table, restarts):
    site = kill_n2_with_stop(pair, **table)
    site.send("start", name="start")
    restart(site, *restarts)
    assert (site.calls, site.listed("n2")) == (["n1:start"], {"stop": PASSED})


def test_nor_does_one_that_a_replay_brings(pair):
    site = Site(pair)
    site.broken = {"n1:stop"}
    site.send("first", name="first")
    pair.stop("n2")
    site.send("stop", name="stop", wait=40)
    site.send("start", name="start")
    restart(site, "n2")
    assert site.calls == ["n1:first", "n1:stop", "n1:start"]
    assert site.listed("n2") == {"stop": PASSED}


@pytest.mark.parametrize("table", [{}, {"durable": True}], ids=str)
def test_it_runs_if_nothing_has_passed_it(pair, table):
    site = kill_n2_with_stop(pair, **table)
    restart(site, "n2")
    assert (site.calls, site.listed("n1")) == (["n2:stop"], {})


@pytest.mark.parametrize("table", [{}, {"durable": True}], ids=str)
def test_a_later_event_that_has_failed_too_passes_it_and_gets_its_own_call(pair, table):
    site = kill_n2_with_stop(pair, **table)
    site.broken.add("n1:start")
    site.send("start", name="start", wait=10)
    restart(site, "n2")
    assert (site.calls, site.listed("n2")) == (["n1:start", "n2:start"], {"stop": PASSED})


def test_the_failure_is_not_taken_for_made_up_and_an_operator_can_force_it(pair):
    site = kill_n2_with_stop(pair)
    site.send("start", name="start")
    restart(site, "n2")
    tables = [pair._hosts[name].daemon.host.runners()[0].deliveries.table for name in pair.names]
    rows = [row for table in tables for row in table.failed.values()]
    reasons = [row.listing.outdated for row in rows]
    assert reasons == ["", "a newer event may have been handled meanwhile"]
    session = session_on(pair._hosts["n2"].daemon.agent)
    plugin = pair._hosts["n2"].daemon.host.runners()[0].plugin.name
    retry = change_delivery("retry", session, plugin, id_of(rows[1].event), force=True, claimed="")
    Deferred.fromCoroutine(retry)
    site.wait(10)
    assert (site.calls, site.listed("n1")) == (["n1:start", "n2:stop"], {})


@pytest.mark.parametrize(("table", "calls"), [({}, []), ({"durable": True}, ["n2:stop"])], ids=str)
def test_an_event_that_no_other_member_has_runs_late_only_if_durable(pair, table, calls):
    site = Site(pair, **table)
    kill_n2_with_own_event(site)
    site.send("start", name="start")
    restart(site, "n2")
    assert site.calls == ["n1:start", *calls]
    assert site.listed("n2") == ({} if calls else {"stop": PASSED})


def test_such_an_event_runs_if_the_others_have_run_nothing_since(pair):
    site = Site(pair)
    kill_n2_with_own_event(site)
    restart(site, "n2")
    assert site.calls == ["n2:stop"]


def test_it_also_runs_if_only_its_lamport_time_is_old(pair):
    site = Site(pair)
    site.send("first", name="first")
    with pair.simulation.partition(["n2"]):
        site.wait(20)
        site.send("v1")
        site.send("v2")
        site.send("v3")
        site.slow = {"busy"}
        for name in "busy", "stop":
            pair.simulation.user_event("n2", name, name.encode(), coalesce=False)
        site.wait(5)
        kill(site, "n2")
    restart(site, "n2")
    assert site.calls == ["n1:first", "n1:v1", "n1:v2", "n1:v3", "n2:busy", "n2:stop"]


def test_a_member_that_was_only_cut_off_still_owes_its_call(pair):
    site = Site(pair)
    site.broken = {"n1:stop"}
    site.wait(10)
    with pair.simulation.partition(["n2"]):
        site.send("stop", name="stop", wait=40)
        site.send("start", name="start")
    site.wait(90)
    assert site.calls == ["n1:stop", "n1:start", "n2:stop"]


def test_an_event_for_which_only_the_absent_member_has_a_script_runs(pair, tmp_path):
    for name, event in ("n1", "deploy"), ("n2", "backup"):
        handlers = [f"user:{event}=echo {event} >> {tmp_path}/runs"]
        pair.load("script", on=name, handlers=handlers, once=True)
    pair.user_event("deploy")
    pair.stop("n2")
    pair.run(40)
    pair.user_event("backup", coalesce=False)
    pair.user_event("deploy", coalesce=False)
    pair.restart("n2")
    pair.run(40)
    assert (tmp_path / "runs").read_text().split() == ["deploy", "deploy", "backup"]


@pytest.mark.parametrize("table", [{}, {"durable": True}], ids=str)
def test_members_that_restart_together_list_no_waiting_event(pair, table):
    site = Site(pair, **table)
    site.slow = {"first"}
    for name in "first", "stop", "start":
        site.send(name, name=name)
    kill(site, "n1")
    kill(site, "n2")
    site.slow.clear()
    restart(site, "n1", "n2")
    assert [call[3:] for call in site.calls[-2:]] == ["stop", "start"]
    assert PASSED not in [*site.listed("n1").values(), *site.listed("n2").values()]


def test_a_durable_event_that_a_leave_has_kept_does_not_run_after_later_ones(pair, monkeypatch):
    monkeypatch.setattr(plugin_node, "JoinOnce", JoinOnce)
    site = Site(pair, durable=True)
    site.slow, site.broken = {"first"}, {"n1:stop"}
    for name in "first", "stop", "start":
        site.send(name, name=name)
    pair.simulation.leave("n2")
    site.wait(10)
    kill(site, "n2")
    site.slow.clear()
    site.wait(10)
    restart(site, "n2")
    assert site.calls == ["n1:first", "n1:stop", "n1:start"]
    assert site.listed("n2") == {"stop": PASSED}


@pytest.mark.parametrize("coalesce", [False, True])
def test_nor_does_its_replay_although_that_never_coalesces(serf_cluster, tmp_path, coalesce):
    state_dir = str(tmp_path / "state")
    cluster = serf_cluster(2, state_dir=state_dir, hook_timeout="5m", replay_on_join=True)
    site = Site(cluster, durable=True)
    site.wait(10)
    site.send("old", name="old")  # its replay voids the marks of the stored events
    site.slow, site.broken = {"first"}, {"n1:stop"}
    with cluster.errors_allowed():
        site.send("first", name="first")
        site.send("stop", name="stop", coalesce=coalesce, wait=6)
        cluster.simulation.leave("n2")
        site.wait(10)
        kill(site, "n2")
        site.slow.clear()
        site.wait(40)
        site.send("start", name="start")
        restart(site, "n2")
    assert site.calls == ["n1:old", "n1:first", "n1:stop", "n1:start"]
    assert site.listed("n2") == {"stop": PASSED}


@pytest.mark.parametrize("coalesce", [False, True])
def test_the_replay_of_a_failed_event_is_no_retry(serf_cluster, tmp_path, coalesce):
    cluster = serf_cluster(2, state_dir=str(tmp_path / "state"), replay_on_join=True)
    site = Site(cluster)
    site.wait(10)
    site.broken = {"n1:stop", "n2:stop"}
    with cluster.errors_allowed():
        site.send("stop", name="stop", coalesce=coalesce, wait=10)
        site.send("start", name="start", wait=10)
        failures = site.listed("n2")
        site.calls.clear()
        site.broken.clear()
        cluster.leave("n2")  # which empties its snapshot
        restart(site, "n2")
    assert site.calls == []
    assert site.listed("n2") == failures
    daemon = cluster._hosts["n2"].daemon
    (runner,) = daemon.host.runners()
    (event,) = runner.deliveries.table.failed_user_events()
    request = session_on(daemon.agent), runner.plugin.name, id_of(event)
    Deferred.fromCoroutine(change_delivery("retry", *request, force=True, claimed=""))
    site.wait(10)
    assert site.calls == ["n2:stop"]


def test_a_new_event_runs_although_all_members_list_its_equal(pair, monkeypatch):
    monkeypatch.setattr(plugin_node, "JoinOnce", JoinOnce)
    site = Site(pair)
    site.wait(10)
    site.broken = {"n1:stop", "n2:stop"}
    site.send("stop", name="stop", wait=10)
    site.send("start", name="start", wait=10)
    (failed,) = pair._hosts["n2"].daemon.host.runners()[0].deliveries.table.failed_user_events()
    site.calls.clear()
    site.broken.clear()
    pair.leave("n2")
    pair.leave("n1")
    pair.restart("n1")
    pair.restart("n2")
    assert pair._hosts["n1"].daemon.agent.event_intake.next_ltime == failed.ltime
    site.send("stop", name="stop", wait=40)
    assert site.calls in (["n1:stop"], ["n2:stop"])


def test_a_new_event_that_equals_a_passed_one_runs_when_the_times_begin_anew(pair, monkeypatch):
    monkeypatch.setattr(plugin_node, "JoinOnce", JoinOnce)
    site = Site(pair)
    site.broken = {"n1:stop"}
    pair.stop("n2")
    site.send("stop", name="stop", wait=40)
    site.send("start", name="start")
    kill(site, "n1")
    for name in "n1", "n2":
        pair.simulation.interpreter.snapshots[name].clear()
        pair.restart(name)
    pair.simulation.user_event("n2", "stop", b"stop", coalesce=False)
    site.wait(40)
    assert "n2:stop" in site.calls
    assert PASSED not in pair.log


def test_a_clock_that_is_behind_does_not_make_an_old_failure_a_new_events(pair, monkeypatch):
    monkeypatch.setattr(plugin_node, "JoinOnce", JoinOnce)
    site = Site(pair)
    site.broken = {"n1:stop"}
    pair.stop("n2")
    site.send("before", name="before")  # it has the Lamport time that `first` gets later
    site.send("stop", name="stop", wait=40)
    site.send("start", name="start")
    kill(site, "n1")
    monkeypatch.setattr(virtual_machine, "EPOCH", virtual_machine.EPOCH - 3600)
    for name in "n1", "n2":
        pair.simulation.interpreter.snapshots[name].clear()
        pair.restart(name)
    kill_n2_with_own_event(site)
    restart(site, "n2")
    assert site.calls == ["n2:stop"]


def store_stop_behind_a_call(site):
    site.slow = {"first"}
    site.send("first", name="first")
    site.send("stop", name="stop")
    kill(site, "n1")
    site.slow.clear()


def test_a_member_that_has_always_been_alone_runs_its_stored_event_at_once(serf_cluster):
    cluster = serf_cluster(1, hook_timeout="5m")
    site = Site(cluster)
    store_stop_behind_a_call(site)
    killed_at = cluster.now
    with cluster.errors_allowed():
        cluster.restart("n1")
    site.wait(1)
    assert site.calls == ["n1:first", "n1:stop"]
    assert cluster.now < killed_at + 10


@pytest.mark.parametrize("has_snapshot", [True, False])
def test_one_that_remembers_a_peer_waits_for_it_and_repeats_nothing(pair, has_snapshot):
    site = Site(pair)
    store_stop_behind_a_call(site)
    site.wait(40)
    if not has_snapshot:
        pair.simulation.interpreter.snapshots["n1"].clear()
    with pair.simulation.partition(["n1"]):
        pair.simulation.after(20, pair.simulation.join, "n2", "n1")
        pair.restart("n1")
        site.wait(10)
    site.wait(90)
    assert site.calls == ["n1:first", "n2:first", "n2:stop"]


def test_one_without_seeds_that_has_left_waits_too(pair):
    site = Site(pair, durable=True)
    site.wait(10)
    site.slow = {"first"}
    site.send("first", name="first")
    site.send("stop", name="stop")
    pair.leave("n1")
    site.slow.clear()
    site.wait(40)
    with pair.simulation.partition(["n1"]):
        pair.simulation.after(20, pair.simulation.join, "n2", "n1")
        pair.restart("n1")
        site.wait(10)
    site.wait(90)
    assert site.calls == ["n1:first", "n2:first", "n2:stop"]


def test_an_old_leave_does_not_hold_up_a_member_that_has_rejoined_and_is_the_last(pair):
    site = Site(pair)
    pair.leave("n1")
    with pair.simulation.partition(["n1"]):
        pair.simulation.after(5, pair.simulation.join, "n2", "n1")
        pair.restart("n1")
    site.wait(20)
    pair.leave("n2")
    site.wait(100)
    store_stop_behind_a_call(site)
    killed_at = pair.now
    pair.restart("n1")
    site.wait(1)
    assert site.calls == ["n1:first", "n1:stop"]
    assert pair.now < killed_at + 10
