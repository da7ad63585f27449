"""A durable plugin gets the user events that its node was coalescing, or emitted during a stop."""

import sqlite3
from contextlib import closing

import msgpack
import pytest
from twisted.internet.defer import Deferred

from serfd.agent.event_intake import SKIP_MAX
from serfd.agent.mailbox import MAILBOX_SIZE, Lost
from serfd.events import UserEvent
from serfd.hooks import hookimpl
from serfd.plugin_host.durable.held_events import HeldEvents
from serfd.plugin_host.durable.journal_file import JournalFile, ReplayMarker
from serfd.testing import plugin_node
from serfd.testing.virtual_daemon import JoinOnce
from tests.plugin_host.snapshots import snapshots

__all__ = ["snapshots"]

V0, V1, V2 = (UserEvent(it + 4, "deploy", b"v%d" % it, coalesce=True) for it in range(3))
JOB = UserEvent(7, "job", b"", coalesce=False)


def stored(*changes):
    rows = {key: value for each in changes for key, value in each.items()}
    return {key: rows[key] for key in sorted(rows) if rows[key] is not None}


def restarted(*events):
    held = HeldEvents(0, {})
    rows = stored(*map(held.hold, events))
    return HeldEvents(max(rows), {key: it for key, it in rows.items() if key < 0})


def test_only_the_newest_of_a_name_is_stored_and_its_emission_leaves_nothing():
    held = HeldEvents(0, {})
    changes = [held.hold(each) for each in (V1, V2, V0)]
    assert [each for key, each in stored(*changes).items() if key > 0] == [V2]
    assert stored(*changes, held.emitted(V2)) == {}


def test_a_replay_is_recognized_unless_it_brings_an_older_event():
    held = restarted(V1, V2)
    assert [held.is_repeat(each) for each in (V0, V1, V2, JOB)] == [False, True, True, False]
    held.emitted(JOB)
    assert held.is_repeat(V2)
    held.emitted(V0)
    assert not held.is_repeat(V2)


def test_a_stop_keeps_a_limited_number_of_events_and_counts_the_rest():
    held = HeldEvents(0, {})
    rows = stored(*(held.keep(JOB) for _ in range(MAILBOX_SIZE + 3)))
    assert list(rows.values()) == [*[JOB] * MAILBOX_SIZE, Lost(3)]


# With daemons.


@pytest.fixture
def heard():
    return {"kept": [], "plain": []}


@pytest.fixture
def start(snapshots, serf_cluster, heard, tmp_path, monkeypatch):
    """Returns a function that starts a cluster whose n1 rejoins through its snapshot."""

    class Listener:
        @hookimpl
        def user_event(self, agent, event):
            heard[agent.plugin].append(event.payload.decode())

    def start(size):
        cluster = serf_cluster(size, state_dir=str(tmp_path))
        cluster.load(Listener, "kept", durable=True)
        cluster.load(Listener, "plain", durable=False)
        send(cluster, "first", coalesce=False)
        cluster.run(3)
        for each in heard.values():
            each.clear()
        monkeypatch.setattr(plugin_node, "JoinOnce", lambda agent, seeds: JoinOnce(agent, []))
        return cluster

    return start


def send(cluster, *payloads, coalesce=True):
    for each in payloads:
        cluster.simulation.user_event("n1", "deploy", each.encode(), coalesce=coalesce)
    cluster.run(0.01)


def kill(cluster):
    cluster.simulation.kill("n1")
    cluster._hosts.node("n1").end()


@pytest.mark.parametrize("end", [kill, lambda it: it.stop("n1")], ids=["kill", "stop"])
def test_a_lone_member_keeps_the_event_that_it_is_coalescing(start, heard, end):
    cluster = start(1)
    send(cluster, "v1", "v2")
    end(cluster)
    cluster.restart("n1")
    send(cluster, "v1")  # its clock must not give this one the time of the first
    cluster.run(5)
    assert heard == {"kept": ["v2", "v1"], "plain": ["v1"]}


def test_a_replay_reaches_other_plugins_but_is_no_repeat_for_the_durable_one(start, heard):
    cluster = start(2)
    send(cluster, "v1", "v2")
    cluster.run(0.5)
    kill(cluster)
    cluster.restart("n1")
    cluster.run(5)
    assert heard == {"kept": ["v2"], "plain": ["v1", "v2"]}


def test_events_during_a_stop_wait_for_the_next_start_and_the_log_counts_them(start, heard):
    cluster = start(1)
    node = cluster._hosts["n1"]
    Deferred.fromCoroutine(node.daemon.stop())
    cluster.run(1)
    send(cluster, "a", coalesce=False)
    send(cluster, "b")
    node.daemon.close()
    cluster.run(0.1)
    assert heard["kept"] == []
    assert "plugin plain: stores no events, and misses 2 user events" in cluster.log
    assert "plugin kept: stores no events" not in cluster.log
    kill(cluster)
    cluster.restart("n1")
    assert heard == {"kept": ["a", "b"], "plain": []}


def test_a_plugin_that_ceases_to_be_durable_leaves_no_held_event_behind(start, heard):
    cluster = start(1)
    send(cluster, "v1")
    cluster.reload("kept", durable=False)
    cluster.run(5)
    cluster.reload("kept", durable=True)
    assert heard["kept"] == ["v1"]


def test_a_full_disk_delays_the_storing_of_a_held_event(start, heard, monkeypatch):
    cluster = start(1)
    with cluster.errors_allowed(), monkeypatch.context() as patch:
        patch.setattr(JournalFile, "write", lambda *_: "database or disk is full")
        send(cluster, "v1")
        assert "cannot write" in cluster.problems()[0].cause
    cluster.stop("n1")
    cluster.restart("n1")
    assert heard["kept"] == ["v1"]


def test_the_clock_does_not_leap_so_far_that_other_members_events_are_too_old(
    start, heard, tmp_path
):
    cluster = start(2)
    cluster.stop("n1")
    file = JournalFile(tmp_path / "kept/mailbox.sqlite")
    file.open()
    file.write({-1: ReplayMarker(4 * SKIP_MAX), 1: UserEvent(4 * SKIP_MAX, "deploy", b"old", True)})
    file.close()
    cluster.restart("n1")
    assert cluster._hosts["n1"].daemon.agent.event_intake.next_ltime < SKIP_MAX
    assert heard["kept"] == ["old"]


def test_a_mark_of_a_later_version_is_kept_and_named(start, tmp_path):
    cluster = start(1)
    send(cluster, "v1")
    cluster.stop("n1")
    path, later = tmp_path / "kept/mailbox.sqlite", msgpack.packb([2, 5])
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("UPDATE marks SET body = ?", (later,))
    with cluster.errors_allowed():
        cluster.restart("n1")
    assert "is left out" in cluster.problems()[0].cause
    cluster.stop("n1")
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("SELECT body FROM marks").fetchall() == [(later,)]
