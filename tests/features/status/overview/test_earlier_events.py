"""`serfctl outcome` for an event that has only a result left, or that is superseded."""

from math import inf
from pathlib import Path

import pytest

from serfd.agent.host_link import NoHost
from serfd.hooks import hookimpl
from serfd.plugin_host.delivery import past_events
from serfd.plugin_host.delivery.row import past_of
from serfd.protocol.serf.recent_ring import RING_SIZE
from serfd.testing import virtual_machine
from tests.features.status.overview.jobs import ALL, hooks, start
from tests.features.status.overview.waiting import Client
from tests.plugin_host.dead_letters.operating import Operator

__all__ = ["hooks", "start"]


@pytest.fixture
def lone(serf_cluster, request):
    """The `Operator` of a cluster of one member."""
    cluster = serf_cluster(1, hook_timeout="5m", **getattr(request, "param", {}))
    operator = Operator(cluster)
    cluster.load(operator.plugin)
    with cluster.errors_allowed():
        yield operator
        operator.slow.clear()
        cluster.close()


@pytest.fixture
def client(lone):
    return Client(lone.cluster)


def move_the_ring_on(client):
    for _ in range(RING_SIZE + 1):
        client.cluster.simulation.user_event("n1", "tick", b"", coalesce=False)
    client.cluster.run(60)
    assert {event.name for event in client._agent.event_intake.recent()} == {"tick"}


# Only a result is left.


@pytest.mark.parametrize(("name", "hashed_max"), [("ping", 10), ("deploy", 60)])
def test_a_lookup_hashes_other_results_only_if_they_have_its_name_and_only_once(
    lone, client, monkeypatch, name, hashed_max
):
    lone.send(*map(str, range(50)), name=name)
    lone.send("v1")
    hashed = []
    monkeypatch.setattr(past_events, "past_of", lambda row: hashed.append(row) or past_of(row))
    assert client.look_up("deploy").result == "succeeded"
    assert 0 < len(hashed) < hashed_max


def test_a_lone_member_finds_its_results_after_a_restart(lone, client):
    lone.broken = {"v1"}
    lone.send("v1", "v2")
    lone.cluster.restart("n1")
    assert client.look_up("deploy", "v1").result == "failed"
    named = client.look_up("deploy", "v2")
    assert (named.result, named.records[-1]["Payload"]) == ("succeeded", b"v2")
    newest = client.look_up()
    assert (newest.result, newest.records[-1]["Payload"]) == ("succeeded", None)
    assert lone.begun == ["v1", "v2"]


def test_a_result_is_found_only_by_its_own_name_payload_and_choice(lone, client):
    client.wait("deploy", "v1", nodes=["n1"])
    lone.cluster.restart("n1")
    assert client.look_up("deploy", "v1", nodes=["n1"]).result == "succeeded"
    others = [
        client.look_up("deploy", "v1"),
        client.look_up("deploy"),
        client.look_up("deploy", "v2", nodes=["n1"]),
        client.look_up("deplo", nodes=["n1"]),
    ]
    assert {wait.result for wait in others} == {"not-found"}


@pytest.mark.slow
def test_a_result_is_found_when_the_ring_has_moved_on(start):
    client = start(["n1"])
    client.wait()
    client.cluster.load("script", on="n2", handlers=["user:other=true"])
    move_the_ring_on(client)
    found = client.look_up("deploy", "v1")
    assert found.states == {"n1": "handled", "n2": "none", "n3": "none"}
    assert found.result == "succeeded"


@pytest.mark.slow
def test_a_failure_does_not_leave_with_its_member_when_the_ring_has_moved_on(start, hooks):
    client = start()
    hooks.broken = {"n3"}
    client.wait()
    client.cluster.leave("n3")
    move_the_ring_on(client)
    found = client.look_up()
    assert (found.result, found.states["n3"]) == ("unknown", "down")


@pytest.mark.parametrize("lone", [{"snapshot_path": ""}], indirect=True)
@pytest.mark.parametrize("restarts_again", [False, True])
def test_the_newest_event_is_found_although_lamport_times_have_begun_anew(
    lone, client, restarts_again
):
    lone.send("v1", "v2", "v3", "v4")
    lone.cluster.restart("n1")
    lone.send("v5")
    if restarts_again:
        lone.cluster.restart("n1")
    old = client.look_up("deploy", "v4")
    newest = client.look_up()
    assert newest.records[-1]["LTime"] == 1 < old.records[-1]["LTime"]
    assert (newest.result, newest.superseded) == ("succeeded", [])
    assert (old.records[-1]["Newer"], old.superseded) == (1, ["n1"])


@pytest.mark.parametrize("lone", [{"snapshot_path": ""}], indirect=True)
@pytest.mark.parametrize("nodes", [None, ["n1"]])
def test_nobody_waits_for_an_event_from_before_a_cold_start_to_arrive(lone, client, hooks, nodes):
    client.wait(nodes=nodes)
    lone.cluster.restart("n1")
    lone.cluster.load(hooks.plugin, "added")
    found = client.look_up(nodes=nodes)
    assert (found.result, found.seconds < 1) == ("unknown", True)
    assert client.look_up(nodes=nodes, plugin="job").result == "succeeded"


def test_a_result_is_newer_than_the_ring_of_a_member_that_has_missed_it(start):
    client = start(["n1"])
    client.wait("deploy", "v2")
    with client.cluster.simulation.cut({"n1"}, {"n2", "n3"}):
        client.cluster.simulation.user_event("n1", "deploy", b"v3", coalesce=False)
        client.pass_time(2)
        client.cluster.fail("n1")
    client.cluster.restart("n1")
    assert [event.payload for event in client._agent.event_intake.recent()] == [b"v2"]
    assert client.look_up().records[-1]["LTime"] == 2


def test_a_member_without_plugins_has_no_results(start, monkeypatch):
    client = start(["n1"])
    monkeypatch.setattr(client._agent, "plugin_host", NoHost())
    assert client.look_up().result == "not-found"


# A later run.


@pytest.mark.parametrize("table", [{}, {"once": True}, {"own_process": True}])
def test_a_rollback_that_was_never_sent_is_superseded(start, table):
    client = start(**table)
    for version in "v2", "v3":
        client.wait("deploy", version)
    client.pass_time(5)
    assert client.look_up("deploy", "v2").superseded == ALL
    assert client.look_up("deploy", "v3").superseded == []
    assert client.look_up("deploy", "v2", since=3600).superseded == []
    client.wait("deploy", "v2")
    assert client.look_up("deploy", "v2").superseded == []


def test_only_a_run_on_the_same_members_supersedes(start):
    client = start()
    client.wait("deploy", "v2", nodes=["n2", "n3"])
    client.wait("deploy", "v3", nodes=["n1"])
    assert client.look_up("deploy", "v2", nodes=["n2", "n3"]).superseded == []
    client.wait("deploy", "v4", nodes=["n3"])
    assert client.look_up("deploy", "v2", nodes=["n2", "n3"]).superseded == ["n3"]


def test_a_run_supersedes_although_the_asker_has_no_trace_of_it(start):
    client = start()
    client.wait("deploy", "v2")
    client.wait("deploy", "v3", nodes=["n3"])
    client.pass_time(2)
    for member in "n2", "n3":
        client.cluster.fail(member)
    for member in ALL:
        client.cluster.restart(member)
    found = client.look_up("deploy", "v2")
    assert (found.records[-1]["Newer"], found.superseded) == (0, ["n3"])


@pytest.mark.parametrize("fate", ["broken", "slow"])
def test_a_run_supersedes_even_if_it_has_failed_or_goes_on(lone, client, fate):
    getattr(lone, fate).add("v3")
    lone.send("v2", "v3")
    assert client.look_up("deploy", "v2").superseded == ["n1"]


@pytest.mark.parametrize("pause", [0.1, 5])
def test_a_failure_supersedes_only_what_ran_before_it_and_a_skip_does_not_undo_that(
    lone, client, pause
):
    lone.broken = {"v1", "v3"}
    lone.send("v1", "v2", wait=pause)
    assert client.look_up("deploy", "v2").superseded == []
    lone.send("v3")
    assert client.look_up("deploy", "v2").superseded == ["n1"]
    lone.skip("v3")
    assert client.look_up("deploy", "v2").superseded == ["n1"]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("is_retried", [False, True])
def test_the_skip_of_an_earlier_failure_is_no_run(lone, client, is_retried, restarts):
    lone.broken = {"v1"}
    lone.send("v1", "v2", wait=5)
    if is_retried:
        lone.retry("v1", force=True)
    lone.skip("v1")
    if restarts:
        lone.cluster.restart("n1")
    assert client.look_up("deploy", "v1").states == {"n1": "skipped"}
    assert client.look_up("deploy", "v2").superseded == (["n1"] if is_retried else [])


def test_a_run_supersedes_although_it_was_skipped_and_then_killed(lone, client):
    lone.slow = {"v3"}
    lone.send("v2", "v3")
    lone.skip("v3")
    lone.cluster.simulation.kill("n1")
    lone.cluster._hosts.node("n1").end()
    lone.cluster.restart("n1")
    assert client.look_up("deploy", "v2").superseded == ["n1"]


def test_a_failure_that_a_success_replaces_does_not_supersede_that(start, hooks):
    client = start(once=True)
    hooks.broken = set(ALL)
    assert client.wait("deploy", "v1", coalesce=True).result == "failed"
    hooks.broken = set()
    client.wait("deploy", "v2", coalesce=True)
    client.pass_time(60)
    assert client.look_up("deploy", "v2").superseded == []


def test_an_event_that_waits_or_was_skipped_supersedes_nothing(lone, client):
    lone.send("v2")
    lone.slow = {"backup"}
    lone.send("backup", name="other")
    lone.send("v3")
    assert client.look_up("deploy", "v2").superseded == []
    lone.skip("v3")
    assert client.look_up("deploy", "v2").superseded == []


@pytest.mark.parametrize("lone", [{"reconnect_timeout": "20s"}], indirect=True)
def test_an_event_that_a_long_outage_has_kept_from_running_supersedes_nothing(lone, client):
    lone.send("v2")
    lone.slow = {"backup"}
    lone.send("backup", name="other")
    lone.send("v3")
    lone.cluster.fail("n1")
    lone.wait(60)
    lone.cluster.restart("n1")
    assert (lone.states()["v3"], lone.begun) == ("failed", ["v2", "backup"])
    assert client.look_up("deploy", "v2").superseded == []


def test_a_forced_retry_supersedes_the_newer_event(lone, client):
    lone.broken = {"v2"}
    lone.send("v2", "v3")
    lone.broken.clear()
    lone.retry("v2", force=True)
    assert client.look_up("deploy", "v2").superseded == []
    assert client.look_up("deploy", "v3").superseded == ["n1"]


def test_runs_that_end_in_the_same_moment_keep_their_order(lone, client):
    lone.slow = {"v1"}
    lone.send("v1", "v2", "v3")
    lone.slow.clear()
    lone.wait()
    assert client.look_up("deploy", "v2").superseded == ["n1"]
    assert client.look_up("deploy", "v3").superseded == []


def test_a_declined_event_supersedes_nothing(lone, client):
    class Api:
        @hookimpl
        def user_event(self, event):
            return None if event.payload == b"api" else NotImplemented

    lone.cluster.load(Api)
    lone.send("api", "web", "db")
    assert client.look_up("deploy", "api", plugin="api").superseded == []
    assert client.look_up("deploy", "api").superseded == ["n1"]


def test_the_runs_of_a_plugin_that_is_gone_still_supersede(lone, client):
    lone.send("v2", "v3")
    lone.cluster.unload("job")
    assert client.look_up("deploy", "v2").superseded == ["n1"]
    assert client.look_up("deploy", "v3").superseded == []


# An equal event after a cold start.


@pytest.mark.parametrize("has_failed", [False, True])
def test_the_wait_for_a_coalescing_event_ignores_an_equal_one_from_before_a_leave(
    lone, client, has_failed
):
    lone.broken = {"v1"} if has_failed else set()
    client.wait(coalesce=True)
    lone.broken.clear()
    lone.cluster.leave("n1")
    lone.cluster.restart("n1")
    waiting = client.begin(coalesce=True)
    client.pass_time(0.1)
    looking = client.begin(since=inf)
    assert (waiting.finish().result, looking.finish().result) == ("succeeded", "succeeded")
    assert looking.seconds > 0.5
    assert lone.begun.count("v1") == 2


def test_an_equal_event_is_awaited_on_a_member_that_it_reaches_late(start, monkeypatch):
    client = start()
    client.wait()
    for member in ALL:
        client.cluster.leave(member)
    for member in ALL:
        client.cluster.restart(member)
    client.pass_time(5)
    receiver = client.cluster._hosts["n2"].daemon.agent.event_intake.receiver
    assert receiver.clock.time == 1
    gossiped = receiver.gossiped
    is_due = client.cluster.now + 0.6
    monkeypatch.setattr(
        receiver, "gossiped", lambda *args: client.cluster.now > is_due and gossiped(*args)
    )
    assert client.wait(timeout=120).result == "succeeded"


# Members that have left.


@pytest.mark.parametrize(
    ("hosts", "restarted"), [(ALL, ["n2"]), (ALL, ["n1", "n2"]), (["n1"], ["n2"])]
)
def test_a_member_that_left_before_the_send_does_not_count_after_restarts(start, hosts, restarted):
    client = start(hosts)
    client.cluster.leave("n3")
    client.pass_time(30)
    client.wait()
    for member in restarted:
        client.pass_time(5)
        client.cluster.restart(member)
    found = client.look_up()
    assert (found.result, "n3" in found.states) == ("succeeded", False)


@pytest.mark.parametrize("hosts", [ALL, ["n3"]])
def test_a_member_that_left_after_its_failure_counts_after_restarts(start, hooks, hosts):
    client = start(hosts)
    hooks.broken = {"n3"}
    client.wait()
    client.cluster.leave("n3")
    for member in "n1", "n2":
        client.pass_time(5)
        client.cluster.restart(member)
    client.pass_time(30)
    found = client.look_up()
    assert (found.result, found.states["n3"]) == ("unknown", "down")


# A run that has stored no results.


@pytest.mark.parametrize("record", ['{"version": 1}', None], ids=["rollback", "failing disk"])
def test_results_do_not_count_after_a_run_that_may_have_stored_none(lone, client, record):
    lone.send("v1")
    path = Path(lone.cluster._config.state_dir, "last-run.json")
    lone.cluster.stop("n1")
    if record is None:
        path.unlink()
    else:
        path.write_text(record)
    for _ in range(2):
        lone.cluster.restart("n1")
        assert client.look_up("deploy", "v1").result == "not-found"
    lone.send("v3")
    lone.cluster.restart("n1")
    assert client.look_up("deploy", "v3").result == "succeeded"


@pytest.mark.parametrize("switches_back", [False, True])
def test_results_do_not_count_after_a_table_has_stored_none(lone, client, switches_back):
    lone.send("v1")
    lone.cluster.reload("job", durable=False)
    lone.send("v2")
    if switches_back:
        lone.cluster.reload("job", durable=True)
    lone.cluster.restart("n1")
    assert client.look_up("deploy", "v1").result != "succeeded"
    assert lone.begun == ["v1", "v2"]


# The clock is set back.


@pytest.fixture
def step_back(monkeypatch):
    """Returns a function that sets the clocks back by ten minutes."""
    return lambda: monkeypatch.setattr(virtual_machine, "EPOCH", virtual_machine.EPOCH - 600)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("broken", ["", "v2", "v3"])
def test_runs_keep_their_order_when_the_clock_is_set_back(
    lone, client, step_back, broken, restarts
):
    lone.broken = {broken}
    lone.send("v2", wait=5)
    step_back()
    lone.send("v3", wait=5)
    if restarts:
        lone.cluster.restart("n1")
    older, newer = (client.look_up("deploy", version) for version in ("v2", "v3"))
    assert (older.records[-1]["Newer"], newer.records[-1]["Newer"]) == (1, 0)
    assert (older.superseded, newer.superseded) == ([] if broken == "v2" else ["n1"], [])


@pytest.mark.parametrize("since", [0, 3600])
def test_the_list_keeps_its_order_when_the_clock_is_set_back(lone, client, step_back, since):
    lone.send("x", name="first")
    step_back()
    lone.send("x", name="second")
    lone.cluster.restart("n1")
    (command,) = client._agent.plugin_host.deliveries_commands("job")
    rows = command.rows(is_brief=False, since=since)
    assert [row.name for row in rows] == ["first", "second"]


def test_another_plugin_s_dates_do_not_reorder_the_runs(lone, client, step_back):
    lone.send("v2", wait=5)
    step_back()
    lone.cluster.load(Operator(lone.cluster, "other").plugin)
    lone.send("v3", wait=5)
    lone.cluster.restart("n1")
    assert client.look_up("deploy", "v3").records[-1]["Newer"] == 0


def test_a_result_does_not_expire_before_an_earlier_one(lone, client, monkeypatch):
    monkeypatch.setattr("serfd.plugin_host.durable.result_rows.RESULT_AGE_MAX", 300)
    lone.send("v2")
    with monkeypatch.context() as patch:
        patch.setattr(virtual_machine, "EPOCH", virtual_machine.EPOCH - 600)
        lone.send("v3")
    lone.cluster.restart("n1")
    assert client.look_up("deploy", "v2").superseded == ["n1"]


# The event has not ended.


def test_a_lone_member_awaits_a_stored_event_after_a_restart(lone, client):
    lone.stuck = {"v1"}
    lone.send("v1", "v2")
    lone.cluster.restart("n1")
    assert not list(client._agent.event_intake.recent())
    assert client.look_up("deploy", "v2", timeout=2).states == {"n1": "waiting"}
    wait = client.begin("deploy", "v2", since=inf, timeout=1000)
    lone.stuck.clear()
    assert (wait.finish().result, wait.superseded) == ("succeeded", [])
