"""Mailboxes are synced within a second of a change, and the snapshot never ahead of them."""

import errno
import os
from pathlib import Path

import pytest
from twisted.internet.defer import execute
from twisted.internet.task import Clock

from serfd.events import UserEvent
from serfd.hooks import hookimpl
from serfd.host.durable.journal import SqliteJournal
from serfd.host.durable.syncer import SYNC_WITHIN, Syncer
from tests.host.durable.journals import SlowDisk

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
        (folder / "snapshot").touch()
        syncer = Syncer(str(folder / "snapshot"), self.clock, self.syncs.in_thread)
        self.quick = SqliteJournal(folder / "quick", self.clock, execute)
        self.slow = SqliteJournal(folder / "slow", self.clock, self.writes.in_thread)
        self.quick.changed = self.slow.changed = syncer.sync_soon

    def run_rounds(self, count=1):
        for _ in range(count):
            self.clock.advance(SYNC_WITHIN)
            self.syncs.catch_up()


@pytest.fixture
def files(tmp_path):
    yield (files := Files(tmp_path))
    files.quick.close()
    files.slow.close()
    files.writes.catch_up()


def test_changes_share_a_sync_and_an_idle_mailbox_gets_none(files, synced):
    files.quick.change({1: EVENT})
    files.quick.change({2: EVENT})
    files.run_rounds()
    assert synced == ["quick-wal", "snapshot"]
    files.run_rounds(60)
    assert synced[2:] == ["snapshot"]  # for the lines that were written later


def test_a_change_during_a_sync_is_written_at_once_and_synced_before_the_snapshot(files, synced):
    files.quick.change({1: EVENT})
    files.clock.advance(SYNC_WITHIN)
    files.quick.change({2: EVENT})
    assert files.quick.catching_up() is None
    files.syncs.catch_up()
    files.run_rounds()
    assert synced == ["quick-wal", "quick-wal", "snapshot"]


def test_the_snapshot_waits_for_the_mailbox_whose_write_lags(files, synced):
    files.quick.change({1: EVENT})
    files.slow.change({1: EVENT})
    files.run_rounds(3)
    assert set(synced) == {"quick-wal", "slow-wal"}
    synced.clear()
    files.writes.catch_up()
    files.run_rounds()
    assert synced == ["slow-wal", "snapshot"]


def test_a_sync_that_hangs_takes_one_thread(files):
    for key in range(1, 20):
        files.quick.change({key: EVENT})
        files.clock.advance(SYNC_WITHIN)
    assert len(files.syncs.waiting) == 1


def test_a_failed_sync_is_logged_once_and_tried_again(files, synced, monkeypatch, caplog):
    def fail(fd):
        raise OSError(errno.EIO, "Input/output error")

    files.quick.change({1: EVENT})
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        files.run_rounds(3)
    files.run_rounds()
    assert caplog.text.count("cannot be synced") == 1
    assert synced == ["quick-wal", "snapshot"]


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
