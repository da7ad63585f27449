"""Mailboxes are synced within a second of a change, and the snapshot never ahead of them."""

import errno
import os
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from serfd.base.metrics import Metrics
from serfd.events import UserEvent
from serfd.hooks import hookimpl
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.plugin_host.durable.syncer import SYNC_WITHIN, Syncer
from serfd.system.storage.snapshot_file import SnapshotFile
from tests.plugin_host.durable.journals import SlowDisk, open_journal
from tests.plugin_host.hosting import outcome
from tests.threads import threads_on

EVENT = UserEvent(1, "deploy", b"v1", coalesce=False)


@pytest.fixture
def synced(monkeypatch):
    """The names of the files that were synced, in order."""
    names = []
    monkeypatch.setattr(
        os, "fsync", lambda fd: names.append(Path(f"/proc/self/fd/{fd}").readlink().name)
    )
    return names


class Files:
    """A snapshot and two journals. The test decides when syncs and the writes of `slow` end."""

    def __init__(self, folder):
        self.clock, self.syncs, self.writes = Clock(), SlowDisk(), SlowDisk()
        self.problems = []
        in_thread = threads_on(self.clock)
        self.snapshot = SnapshotFile(str(folder / "snapshot"), self.clock, in_thread, Metrics())
        self.syncer = Syncer(self.snapshot, self.clock, self.syncs.in_thread, report=self.report)
        self.quick = open_journal(folder / "quick", self.clock, syncer=self.syncer)
        self.slow = SqliteJournal(
            folder / "slow", self.clock, self.writes.in_thread, syncer=self.syncer
        )

    def report(self, problem):
        self.problems.append(problem)
        return lambda: self.problems.remove(problem)

    def run_rounds(self, count=1):
        for _ in range(count):
            self.clock.advance(SYNC_WITHIN)
            self.end_syncs()

    def end_syncs(self):
        while self.syncs.waiting:
            self.syncs.catch_up()
            self.clock.advance(0)  # the snapshot's thread answers


@pytest.fixture
def files(tmp_path):
    yield (files := Files(tmp_path))
    files.quick.close()
    files.slow.close()
    files.writes.catch_up()
    files.snapshot.abandon()


def test_changes_share_a_sync_and_an_idle_mailbox_gets_none(files, synced):
    files.quick.change({1: EVENT})
    files.quick.change({2: EVENT})
    files.run_rounds()
    assert synced == ["quick-wal", "snapshot"]
    files.run_rounds(60)
    assert synced[2:] == []


def test_a_change_during_a_sync_is_written_at_once_and_synced_in_the_next_round(files, synced):
    files.quick.change({1: EVENT})
    files.clock.advance(SYNC_WITHIN)
    files.quick.change({2: EVENT})
    assert files.quick.catching_up() is None
    files.end_syncs()
    files.run_rounds()
    assert synced == ["quick-wal", "snapshot"] * 2


def test_the_snapshot_waits_for_the_mailbox_whose_write_lags(files, synced):
    files.quick.change({1: EVENT})
    files.slow.change({1: EVENT})
    files.run_rounds(3)
    assert synced == []
    files.writes.catch_up()
    files.run_rounds()
    assert synced == ["quick-wal", "slow-wal", "snapshot"]


def test_a_sync_that_hangs_takes_one_thread(files):
    for key in range(1, 20):
        files.quick.change({key: EVENT})
        files.clock.advance(SYNC_WITHIN)
    assert len(files.syncs.waiting) == 1


def fail(fd):
    raise OSError(errno.EIO, "Input/output error")


def test_a_failed_sync_is_logged_once_and_tried_again(files, synced, monkeypatch, caplog):
    files.quick.change({1: EVENT})
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        files.run_rounds(3)
    files.run_rounds()
    assert caplog.text.count("quick-wal: cannot be synced") == 1
    assert caplog.text.count("snapshot: cannot be synced") == 1
    assert synced[-2:] == ["quick-wal", "snapshot"]


def test_after_a_failed_sync_the_whole_log_is_written_again_before_the_next(files, monkeypatch):
    path = Path(files.quick.write_ahead_log.path)
    large = UserEvent(1, "deploy", bytes(8000), coalesce=False)
    files.quick.change(dict.fromkeys(range(1, 200), large))
    content = path.read_bytes()
    files.snapshot.rewrite = lambda: None
    monkeypatch.setattr(os, "fsync", fail)
    files.run_rounds()
    before = bytes_written()
    written = []
    monkeypatch.setattr(os, "fsync", lambda fd: written.append(bytes_written() - before))
    files.run_rounds()
    assert written[0] >= len(content) > 1 << 20
    assert path.read_bytes() == content


def test_a_log_that_a_killed_daemon_has_left_is_written_again(files, tmp_path):
    files.quick.change({1: EVENT})
    (tmp_path / "copy").write_bytes((tmp_path / "quick").read_bytes())
    size = (tmp_path / "copy-wal").write_bytes((tmp_path / "quick-wal").read_bytes())
    before = bytes_written()
    journal = open_journal(tmp_path / "copy", files.clock)
    assert bytes_written() - before >= size
    assert journal.load() == {1: EVENT}
    journal.close()


def test_a_sync_uses_a_descriptor_from_before_the_change(files, synced, tmp_path):
    """Linux would not report to a new one the failure that SQLite's own sync has consumed."""
    files.quick.change({1: EVENT})
    (tmp_path / "quick-wal").rename(tmp_path / "renamed")
    files.run_rounds()
    assert synced[0] == "renamed"


def bytes_written():
    counters = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(counters["wchar"])


@pytest.mark.parametrize("end", ["recovery", "close"])
def test_a_sync_that_fails_twice_is_a_problem_until_that_ends(files, monkeypatch, end):
    files.quick.change({1: EVENT})
    monkeypatch.setattr(os, "fsync", fail)
    files.run_rounds()
    assert files.problems == []
    files.run_rounds(3)
    (problem,) = files.problems
    assert problem.subject == files.quick.write_ahead_log.path
    assert "Input/output error" in problem.cause
    if end == "close":
        files.quick.close()
    else:
        monkeypatch.undo()
    files.run_rounds()
    assert files.problems == []


def test_a_snapshot_whose_sync_has_failed_is_written_again(files, monkeypatch):
    rewrites = []
    files.snapshot.rewrite = lambda: rewrites.append(files.clock.seconds())
    files.quick.change({1: EVENT})
    files.run_rounds()
    assert rewrites == []
    monkeypatch.setattr(os, "fsync", fail)
    files.quick.change({2: EVENT})
    files.run_rounds()
    assert rewrites == [2 * SYNC_WITHIN]


def test_a_stop_waits_for_the_sync_under_way_and_begins_no_other(files, synced):
    files.quick.change({1: EVENT})
    files.slow.change({1: EVENT})
    files.writes.catch_up()
    files.clock.advance(SYNC_WITHIN)
    stopped = outcome(files.syncer.stop())
    assert stopped == []
    files.quick.change({2: EVENT})
    files.run_rounds(3)
    assert (stopped, synced) == ([""], ["quick-wal", "snapshot"])


def test_a_mailbox_that_has_closed_is_forgotten_without_an_error(files, caplog):
    files.quick.change({1: EVENT})
    files.quick.close()
    files.run_rounds(2)
    assert (caplog.text, files.clock.getDelayedCalls()) == ("", [])


def test_a_daemon_syncs_the_mailbox_of_its_durable_plugin(serf_cluster, tmp_path, synced):
    class Listener:
        @hookimpl
        def user_event(self):
            synced.clear()

    cluster = serf_cluster(1, state_dir=str(tmp_path))
    cluster.load(Listener, "kept", durable=True)
    cluster.simulation.user_event("n1", "deploy", b"", coalesce=False)
    cluster.run(SYNC_WITHIN + 0.1)
    assert synced.count("mailbox.sqlite-wal") == 1


class Quiet:
    @hookimpl
    def user_event(self):
        pass


def test_a_daemon_lists_a_sync_that_keeps_failing(serf_cluster, tmp_path, monkeypatch):
    cluster = serf_cluster(1, state_dir=str(tmp_path))
    cluster.load(Quiet, "kept", durable=True)
    monkeypatch.setattr(os, "fsync", fail)
    with cluster.errors_allowed():
        cluster.user_event("deploy")
        cluster.run(3 * SYNC_WITHIN)
    assert any("cannot sync" in problem.cause for problem in cluster.problems())
    monkeypatch.undo()


def test_a_daemon_that_has_closed_syncs_nothing(serf_cluster, tmp_path, synced):
    cluster = serf_cluster(1, state_dir=str(tmp_path), snapshot_path=str(tmp_path / "snapshot"))
    (tmp_path / "snapshot").touch()
    cluster.load(Quiet, "kept", durable=True)
    cluster.user_event("deploy")
    cluster._hosts["n1"].daemon.close()
    synced.clear()
    cluster.run(3 * SYNC_WITHIN)
    assert synced == []
