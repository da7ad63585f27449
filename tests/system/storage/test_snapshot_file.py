"""The snapshot on disk: incomplete and unreadable files, full disks, crashes, real agents."""

import errno
import logging
import os
import re
import resource
import signal
import stat
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
from twisted.internet.task import Clock, deferLater

from serfd.base.denials import REMEDY
from serfd.base.errors import ConfigError
from serfd.base.metrics import Metrics
from serfd.protocol.serf.snapshot import Snapshot, replay
from serfd.system.logs.formats import details_of
from serfd.system.storage.disk_deadline import WRITE_TIME_MAX
from serfd.system.storage.line_file import SIZE_MAX, LineFile
from serfd.system.storage.snapshot_file import FLUSH_WITHIN, RETRY_AFTER, SnapshotFile
from tests.end_to_end.processes import free_port
from tests.system.storage.threads import Threads
from tests.threads import threads_on, wait_for

ROOT = Path(__file__).parents[3]
LIMIT = 30.0
"""Seconds to wait for another process."""


class Disk:
    """One snapshot file with its clock and threads."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "snapshot"
        self.clock = Clock()
        self.threads = Threads(self.clock)
        self.opened: list[SnapshotFile] = []
        self.metrics = Metrics()

    def open(self) -> SnapshotFile:
        self.opened.append(
            SnapshotFile(str(self.path), self.clock, self.threads.defer, self.metrics)
        )
        return self.opened[-1]

    def read(self) -> str:
        return self.path.read_text()

    @property
    def copy(self) -> Path:
        return self.path.with_name("snapshot.compact")

    @contextmanager
    def full(self, room: int = 0) -> Iterator[None]:
        """No file can get longer than this file is now plus `room` bytes."""
        with size_limit(self.path.stat().st_size + room):
            yield


@contextmanager
def size_limit(size: int) -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def open_files() -> int:
    """Sockets do not count: they reserve ports beyond the end of a test."""
    return sum(not path.is_socket() for path in Path("/proc/self/fd").iterdir())


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path)
    files = open_files()
    yield disk
    for file in disk.opened:
        file.close()
    disk.threads.run()
    assert disk.clock.getDelayedCalls() == []
    assert open_files() == files


def logged_errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]


# Opening and reading.


def test_a_missing_file_is_created(disk: Disk) -> None:
    mask = os.umask(0o027)
    try:
        assert disk.open().lines() == []
    finally:
        os.umask(mask)
    assert stat.S_IMODE(disk.path.stat().st_mode) == 0o640


@pytest.mark.parametrize(
    ("content", "lines", "kept"),
    [
        (b"", [], b""),
        (b"clock: 1\n", ["clock: 1"], b"clock: 1\n"),
        (b"clock: 1\nclock: 2", ["clock: 1"], b"clock: 1\n"),
        (b"clock: 1", [], b""),
        (b"clock: 1\n\0\0\0\0", ["clock: 1"], b"clock: 1\n"),
        (b"\0\0\n\0", ["\0\0"], b"\0\0\n"),
        (b"\n\nleave\n", ["", "", "leave"], b"\n\nleave\n"),
        (b"\xff\xc3\n\xff", ["\udcff\udcc3"], b"\xff\xc3\n"),
        # Only newlines end lines, not the other characters that Python splits at.
        (b"a\r\nb\x0bc\x1cd\xc2\x85e\xe2\x80\xa8f\n", ["a\r", "b\x0bc\x1cd\x85e\u2028f"], None),
    ],
)
def test_complete_lines_are_read_and_an_incomplete_last_line_is_removed(
    disk: Disk, content: bytes, lines: list[str], kept: bytes | None
) -> None:
    disk.path.write_bytes(content)
    file = disk.open()
    assert file.lines() == lines
    file.append(["clock: 9"])
    wait_for(disk.clock, file.flush())
    assert disk.path.read_bytes() == (content if kept is None else kept) + b"clock: 9\n"
    assert file.lines() == [*lines, "clock: 9"]


def test_the_removal_of_an_incomplete_line_is_logged(
    disk: Disk, caplog: pytest.LogCaptureFixture
) -> None:
    disk.path.write_bytes(b"clock: 1\nclo")
    disk.open()
    assert logged_errors(caplog) == [
        f"Dropped an unfinished line at the end of snapshot {disk.path}"
    ]


def test_a_file_of_several_megabytes_is_read_completely(disk: Disk) -> None:
    lines = [f"clock: {number}" for number in range(200_000)]
    disk.path.write_text("".join(f"{line}\n" for line in lines))
    assert disk.open().lines() == lines


def refused(path: str) -> str:
    clock = Clock()
    files = open_files()
    with pytest.raises(ConfigError) as raised:
        SnapshotFile(path, clock, threads_on(clock), Metrics())
    assert open_files() == files
    return str(raised.value)


def test_the_error_names_a_missing_directory(tmp_path: Path) -> None:
    path = f"{tmp_path}/nowhere/snapshot"
    assert refused(path) == f"failed to open snapshot: open {path}: no such file or directory"


def test_a_directory_is_rejected(tmp_path: Path) -> None:
    assert refused(str(tmp_path)) == f"failed to open snapshot: open {tmp_path}: is a directory"


@pytest.mark.parametrize("path", ["/dev/null", "/dev/full", "fifo"])
def test_a_device_or_pipe_is_rejected(tmp_path: Path, path: str) -> None:
    if path == "fifo":
        os.mkfifo(path := str(tmp_path / path))
    assert refused(path) == f"failed to open snapshot: {path} is not a regular file"


def test_the_error_names_a_directory_without_permission(tmp_path: Path) -> None:
    folder = tmp_path / "closed"
    folder.mkdir(mode=0)
    path = str(folder / "snapshot")
    user = os.geteuid()
    if user == 0:
        os.seteuid(65534)  # root may enter every directory
    try:
        text = refused(path)
    finally:
        os.seteuid(user)
    assert text == f"failed to open snapshot: open {path}: permission denied; {REMEDY}"


@pytest.mark.parametrize(
    ("number", "ending"),
    [(errno.EROFS, f"read-only file system; {REMEDY}"), (errno.EACCES, "permission denied")],
)
def test_an_existing_file_gets_the_units_remedy_unless_its_mode_is_the_cause(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, number: int, ending: str
) -> None:
    def denied(*args: object) -> int:
        raise OSError(number, os.strerror(number))

    disk.path.touch()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", denied)
        text = refused(str(disk.path))
    assert text == f"failed to open snapshot: open {disk.path}: {ending}"


def test_a_file_that_is_too_large_is_not_read(disk: Disk) -> None:
    disk.path.touch()
    os.truncate(disk.path, SIZE_MAX + 1)
    assert refused(str(disk.path)) == (
        f"failed to open snapshot: {disk.path} has 268435457 bytes, at most 268435456 expected"
    )


def test_the_error_names_a_file_that_cannot_be_read(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(*args: object) -> bytes:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "pread", broken)
    text = f"failed to open snapshot: read {disk.path}: input/output error"
    assert refused(str(disk.path)) == text


def test_an_incomplete_line_that_cannot_be_removed_is_an_error(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(*args: object) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    monkeypatch.setattr(os, "ftruncate", broken)
    disk.path.write_text("torn")
    text = f"failed to open snapshot: mend {disk.path}: read-only file system"
    assert refused(str(disk.path)) == text


# Appending.


def test_appended_lines_are_soon_in_the_file_in_order(disk: Disk) -> None:
    file = disk.open()
    file.append([])
    assert disk.clock.getDelayedCalls() == []
    file.append(["alive: é \udcff 10.0.0.1:1", "clock: 1"])
    disk.clock.advance(FLUSH_WITHIN * 0.9)
    file.append(["clock: 2"])
    assert disk.path.read_bytes() == b""
    disk.clock.advance(FLUSH_WITHIN * 0.1)
    assert disk.path.read_bytes() == b"alive: \xc3\xa9 \xff 10.0.0.1:1\nclock: 1\nclock: 2\n"
    file.append(["clock: 3"])
    wait_for(disk.clock, file.flush())
    assert file.lines()[-1] == "clock: 3"
    assert disk.clock.getDelayedCalls() == []


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The calls of os.write, os.fsync and os.replace, in order."""
    made: list[str] = []
    for name in ("write", "fsync", "replace"):
        original = getattr(os, name)

        def noted(*args: Any, name: str = name, original: Any = original) -> Any:
            made.append(name)
            return original(*args)

        monkeypatch.setattr(os, name, noted)
    return made


def test_only_a_flush_with_sync_syncs_the_file(disk: Disk, calls: list[str]) -> None:
    file = disk.open()
    file.append(["clock: 1"])
    wait_for(disk.clock, file.flush())
    assert calls == ["write"]
    file.append(["leave"])
    wait_for(disk.clock, file.flush(sync=True))
    assert calls == ["write", "write", "fsync", "fsync"]  # the file and its directory


def test_closing_writes_and_syncs_waiting_lines(disk: Disk, calls: list[str]) -> None:
    file = disk.open()
    file.append(["clock: 1"])
    wait_for(disk.clock, file.close())
    assert calls == ["write", "fsync", "fsync"]
    assert disk.read() == "clock: 1\n"
    file.append(["clock: 2"])
    file.replace(["clock: 2"])
    wait_for(disk.clock, file.flush(sync=True))
    wait_for(disk.clock, file.close())
    assert (disk.read(), file.errors) == ("clock: 1\n", 0)


def test_abandoning_a_closed_file_spares_the_one_that_has_got_its_descriptor(disk: Disk) -> None:
    closed = disk.open()
    wait_for(disk.clock, closed.close())
    reopened = disk.open()  # it gets the lowest free descriptor
    closed.abandon()
    reopened.append(["clock: 1"])
    wait_for(disk.clock, reopened.flush())
    assert (disk.read(), reopened.errors) == ("clock: 1\n", 0)


# Replacing.


def test_a_compaction_replaces_the_file_while_lines_are_appended(
    disk: Disk, calls: list[str]
) -> None:
    file = disk.open()
    file.append(["clock: 1", "clock: 2"])
    wait_for(disk.clock, file.flush())
    disk.path.chmod(0o660)
    file.append(["clock: 3"])
    file.replace(["clock: 3"])
    file.append(["clock: 4"])
    # If this takes long, or the process crashes, the old file has everything.
    disk.clock.advance(FLUSH_WITHIN)
    assert disk.read() == "clock: 1\nclock: 2\nclock: 3\nclock: 4\n"
    file.append(["clock: 5"])
    calls.clear()
    disk.threads.run()
    # The copy is synced before it replaces the file, and the directory afterwards.
    assert calls == ["write", "fsync", "write", "replace", "fsync"]
    assert disk.read() == "clock: 3\nclock: 4\nclock: 5\n"
    assert stat.S_IMODE(disk.path.stat().st_mode) == 0o660
    assert not disk.copy.exists()
    disk.clock.advance(FLUSH_WITHIN)
    file.append(["clock: 6"])
    disk.clock.advance(FLUSH_WITHIN)
    assert disk.read() == "clock: 3\nclock: 4\nclock: 5\nclock: 6\n"
    assert file.errors == 0


def test_the_time_of_writes_is_measured(disk: Disk) -> None:
    file = disk.open()
    file.append(["clock: 1"])
    disk.clock.advance(FLUSH_WITHIN)
    file.replace(["clock: 1"])
    disk.clock.advance(0.25)
    disk.threads.run()
    counts = {name: series.count for name, series in disk.metrics.samples.items()}
    assert counts == {"serf.snapshot.appendLine": 1, "serf.snapshot.compact": 1}
    assert disk.metrics.samples["serf.snapshot.compact"].last == pytest.approx(0.25)


def test_a_compaction_is_dropped_when_the_next_one_starts_before_its_end(disk: Disk) -> None:
    file = disk.open()
    file.replace(["clock: 1"])
    file.append(["clock: 2"])
    file.replace(["clock: 2"])
    file.append(["clock: 3"])
    disk.threads.run()
    assert disk.read() == "clock: 2\nclock: 3\n"
    file.replace(["clock: 3"])
    disk.threads.run()
    assert disk.read() == "clock: 3\n"
    assert not disk.copy.exists()


def test_a_copy_that_a_crash_left_behind_is_replaced(disk: Disk) -> None:
    disk.path.write_text("clock: 5\n")
    disk.copy.write_text("clock: 1\ncl")
    file = disk.open()
    assert file.lines() == ["clock: 5"]
    file.replace(["clock: 6"])
    disk.threads.run()
    assert disk.read() == "clock: 6\n"


def test_closing_waits_for_a_compaction(disk: Disk) -> None:
    file = disk.open()
    file.append(["clock: 1", "clock: 2"])
    file.replace(["clock: 2"])
    closed = []
    file.close().addCallback(closed.append)
    disk.clock.advance(0)
    assert (disk.read(), closed) == ("clock: 1\nclock: 2\n", [])
    disk.threads.run()
    assert (disk.read(), closed) == ("clock: 2\n", [None])
    assert not disk.copy.exists()


def test_a_compaction_that_fails_after_the_file_was_closed_changes_nothing(disk: Disk) -> None:
    file = disk.open()
    file.append(["clock: 1"])
    file.replace(["clock: 1"])
    file.close()
    disk.clock.advance(0)
    with size_limit(0):
        disk.threads.run()
    assert (disk.read(), disk.copy.exists()) == ("clock: 1\n", False)


def test_a_compaction_that_cannot_be_written_is_retried_and_lines_are_still_appended(
    disk: Disk, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    file = disk.open()
    disk.copy.mkdir()  # cannot be replaced by a file
    file.append(["clock: 1", "clock: 2"])
    file.replace(["clock: 2"])
    disk.threads.run()
    assert file.errors == 1
    file.append(["clock: 3"])
    disk.clock.advance(FLUSH_WITHIN)
    file.replace(["clock: 3"])  # waits for the next try
    file.append(["clock: 4"])
    disk.clock.advance(FLUSH_WITHIN)
    assert disk.threads.waiting == []
    assert disk.read() == "clock: 1\nclock: 2\nclock: 3\nclock: 4\n"
    disk.clock.advance(RETRY_AFTER)
    disk.threads.run()
    assert file.errors == 2
    disk.copy.rmdir()
    disk.clock.advance(RETRY_AFTER)
    disk.threads.run()
    assert disk.read() == "clock: 3\nclock: 4\n"
    assert [record.getMessage() for record in caplog.records] == [
        f"Failed to write snapshot {disk.path}, trying again every 30 s: is a directory",
        f"Snapshot {disk.path} is written again",
    ]


def test_a_compaction_whose_copy_cannot_be_renamed_is_retried(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(*args: object) -> None:
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    file = disk.open()
    file.append(["clock: 1"])
    wait_for(disk.clock, file.flush())
    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", broken)
        file.replace(["clock: 2"])
        disk.threads.run()
    assert (disk.read(), file.errors, disk.copy.exists()) == ("clock: 1\n", 1, False)
    disk.clock.advance(RETRY_AFTER)
    disk.threads.run()
    assert disk.read() == "clock: 2\n"


def test_a_compaction_keeps_a_link_to_the_snapshot(disk: Disk) -> None:
    elsewhere = disk.path.parent / "elsewhere"
    elsewhere.write_text("clock: 1\n")
    disk.path.symlink_to("elsewhere")
    file = disk.open()
    file.replace(["clock: 2"])
    disk.threads.run()
    file.append(["clock: 3"])
    wait_for(disk.clock, file.flush())
    assert disk.path.is_symlink()
    assert elsewhere.read_text() == "clock: 2\nclock: 3\n"
    assert sorted(path.name for path in disk.path.parent.iterdir()) == ["elsewhere", "snapshot"]


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_snapshot_that_is_a_mount_is_compacted_in_place(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, is_closed: bool
) -> None:
    def busy(*args: object) -> None:
        raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))

    monkeypatch.setattr(os, "replace", busy)
    file = disk.open()
    file.append([f"clock: {n}" for n in range(20)])
    wait_for(disk.clock, file.flush())
    inode = disk.path.stat().st_ino
    if is_closed:
        # After this, only the replacement has everything, and closing the file writes it.
        with disk.full():
            file.append(["clock: 0"])
            wait_for(disk.clock, file.flush())
    file.replace(["clock: 19"])
    file.append(["clock: 20"])
    if is_closed:
        file.close()
        disk.threads.run()
    else:
        disk.threads.run()
        file.append(["clock: 21"])
        wait_for(disk.clock, file.flush())
    assert disk.read() == "clock: 19\nclock: 20\n" + "clock: 21\n" * (not is_closed)
    assert disk.path.stat().st_ino == inode
    assert file.errors == is_closed
    assert not disk.copy.exists()


def test_an_error_of_syncing_the_directory_is_counted(disk: Disk) -> None:
    file = disk.open()
    file.replace(["clock: 1"])
    disk.threads.run_one()
    folder = disk.path.parent
    moved = folder.rename(folder.with_name("moved"))
    disk.threads.run()
    moved.rename(folder)
    assert (file.errors, disk.read()) == (1, "clock: 1\n")


def test_a_bug_is_logged_with_its_traceback_and_writing_is_retried(
    disk: Disk, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_copy(*args: object) -> int:
        raise ZeroDivisionError

    file = disk.open()
    with monkeypatch.context() as patch:
        patch.setattr(LineFile, "write_copy", write_copy)
        file.replace(["clock: 1"])
        disk.threads.run()
    assert "ZeroDivisionError" in details_of(caplog.records[0])
    assert logged_errors(caplog)[1].endswith("internal error, see the log")
    disk.clock.advance(RETRY_AFTER)
    disk.threads.run()
    assert disk.read() == "clock: 1\n"


# Full disks.


def test_a_full_disk_loses_no_lines_and_is_logged_once(
    disk: Disk, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    file = disk.open()
    file.append(["clock: 1"])
    wait_for(disk.clock, file.flush())
    with disk.full(room=3):
        file.append(["clock: 2"])
        disk.clock.advance(FLUSH_WITHIN)
        assert file.errors == 1
        for number in range(3, 6):
            file.append([f"clock: {number}"])
            disk.clock.advance(FLUSH_WITHIN)
        assert file.errors == 1  # not tried again yet
        disk.clock.advance(RETRY_AFTER)
        assert file.errors == 2
        assert disk.read() == "clock: 1\nclo"
        assert file.lines() == ["clock: 1"]
    disk.clock.advance(RETRY_AFTER)
    assert disk.read() == "clock: 1\nclock: 2\nclock: 3\nclock: 4\nclock: 5\n"
    file.replace(["clock: 5"])
    file.append(["clock: 6"])
    disk.clock.advance(FLUSH_WITHIN)
    assert file.lines()[-2:] == ["clock: 5", "clock: 6"]
    disk.threads.run()
    assert file.lines() == ["clock: 5", "clock: 6"]
    assert [record.getMessage() for record in caplog.records] == [
        f"Failed to write snapshot {disk.path}, trying again every 30 s: file too large",
        f"Snapshot {disk.path} is written again",
    ]


def test_an_error_of_syncing_the_file_is_counted(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(fd: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    file = disk.open()
    file.append(["leave"])
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", broken)
        wait_for(disk.clock, file.flush(sync=True))
    assert (file.errors, disk.read()) == (1, "leave\n")
    disk.threads.run()
    disk.clock.advance(RETRY_AFTER)
    assert (file.errors, disk.read(), file.problem.current) == (1, "leave\n", None)


def test_after_a_failed_sync_the_lines_are_written_to_a_new_file(
    disk: Disk, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Linux may drop the lines from the disk, and still lets a second fsync succeed."""

    def broken(fd: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    file = disk.open()
    file.append(["leave"])
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", broken)
        wait_for(disk.clock, file.flush(sync=True))
    calls.clear()
    disk.clock.advance(RETRY_AFTER)
    disk.threads.run()
    assert [each for each in calls if each != "fsync"] == ["write", "replace"]
    assert calls.index("write") < calls.index("replace") - 1  # synced in between
    assert disk.read() == "leave\n"


def test_on_a_full_disk_a_compaction_replaces_all_waiting_lines(disk: Disk) -> None:
    file = disk.open()
    file.append(["alive: n1 10.0.0.1:1"])
    wait_for(disk.clock, file.flush())
    with disk.full(room=5):
        file.append(["not-alive: n1", "clock: 1", "clock: 2"])
        disk.clock.advance(FLUSH_WITHIN)
        with size_limit(4):
            file.replace(["clock: 2"])
            file.append(["clock: 3"])
            disk.threads.run()
        assert file.errors == 2
        disk.clock.advance(FLUSH_WITHIN)
        # The old file lacks lines for good: nothing may be added to it any more.
        assert disk.read() == "alive: n1 10.0.0.1:1\nnot-a"
        with size_limit(4):
            disk.clock.advance(RETRY_AFTER)
            disk.threads.run()
        assert not disk.copy.exists()
    # Not even when it could be.
    disk.copy.mkdir()
    file.append(["clock: 4"])
    disk.clock.advance(RETRY_AFTER)
    disk.threads.run()
    assert disk.read() == "alive: n1 10.0.0.1:1\nnot-a"
    disk.copy.rmdir()
    disk.clock.advance(RETRY_AFTER)
    disk.threads.run()
    assert disk.read() == "clock: 2\nclock: 3\nclock: 4\n"
    # From then on all is as it was.
    file.replace(["clock: 4"])
    file.append(["clock: 5"])
    disk.clock.advance(FLUSH_WITHIN)
    assert disk.read() == "clock: 2\nclock: 3\nclock: 4\nclock: 5\n"
    disk.threads.run()
    assert disk.read() == "clock: 4\nclock: 5\n"


@contextmanager
def too_full(disk: Disk) -> Iterator[SnapshotFile]:
    """A file whose last line fits neither into it nor into the copy that should replace it."""
    file = disk.open()
    file.append(["clock: 1"])
    wait_for(disk.clock, file.flush())
    with disk.full():
        file.append(["clock: 2"])
        wait_for(disk.clock, file.flush())
        with size_limit(4):
            file.replace(["clock: 2"])
            yield file
            disk.threads.run()


def test_lines_that_only_the_compaction_has_are_written_when_the_file_is_closed(disk: Disk) -> None:
    with too_full(disk) as file:
        pass
    file.append(["clock: 3"])
    file.close()
    disk.threads.run()
    assert disk.read() == "clock: 2\nclock: 3\n"


def test_a_disk_that_stays_full_does_not_delay_the_end(disk: Disk) -> None:
    with too_full(disk) as file:
        file.close()
    assert disk.read() == "clock: 1\n"
    assert not disk.copy.exists()


# Disks that hang.


def test_on_a_hanging_disk_only_the_latest_compaction_waits(disk: Disk, calls: list[str]) -> None:
    file = disk.open()
    disk.threads.hang = True
    file.append(["clock: 0"])
    disk.clock.pump([FLUSH_WITHIN, WRITE_TIME_MAX])
    assert file.problem.current.cause.endswith("the disk has not answered for 5 s")
    for number in range(1, 1000):
        file.append([f"clock: {number}"])
        file.replace([f"clock: {number}"])
        disk.clock.advance(1)
    file.append(["clock: 1000"])
    assert (calls, len(disk.threads.waiting), len(file._unwritten)) == ([], 2, 0)
    disk.threads.run()
    assert (disk.read(), file.problem.current) == ("clock: 999\nclock: 1000\n", None)


def test_a_sync_is_answered_when_it_is_done_or_hangs(disk: Disk) -> None:
    file, answers = disk.open(), []
    disk.threads.hang = True
    file.append(["leave"])
    file.flush(sync=True).addCallback(answers.append)
    assert answers == []
    disk.threads.run()
    assert (answers, disk.read()) == ([""], "leave\n")
    file.flush(sync=True).addCallback(answers.append)
    disk.clock.advance(WRITE_TIME_MAX)
    assert answers == ["", "the disk has not answered for 5 s"]


# Sudden death.

CHILD = """
import os, sys
from twisted.internet.task import Clock, deferLater
from serfd.base.metrics import Metrics
from serfd.system.storage.snapshot_file import SnapshotFile
from serfd.protocol.serf import snapshot
from tests.threads import threads_on, wait_for

snapshot.COMPACTION_SIZE_MIN = 3000
snapshot.COMPACTION_SIZE_PER_NODE = 0
clock = Clock()
file = SnapshotFile(sys.argv[1], clock, threads_on(clock), Metrics())
remembered = snapshot.replay(file.lines(), rejoin_after_leave=False)
lines = snapshot.Snapshot(remembered, rejoin_after_leave=False)
step = remembered.clock
while True:
    step += 1
    file.append(lines.member_joined(f"n {step % 20}", f"10.0.0.1:{step}"))
    file.append(lines.member_failed(f"n {(step + 7) % 20}"))
    file.append(lines.clocks(member=step, event=0, query=0))
    if lines.is_compaction_due:
        file.replace(lines.compacted())
    if step % 3 == 0:
        wait_for(clock, file.flush())
        os.write(1, b"%d\\n" % step)
"""


def nodes_after(step: int) -> dict[str, str]:
    nodes: dict[str, str] = {}
    for one in range(1, step + 1):
        nodes[f"n {one % 20}"] = f"10.0.0.1:{one}"
        nodes.pop(f"n {(one + 7) % 20}", None)
    return nodes


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_after_a_crash_the_file_has_all_lines_that_were_written(disk: Disk, seed: int) -> None:
    rng = Random(seed)
    for _ in range(2):
        with subprocess.Popen(
            [sys.executable, "-c", textwrap.dedent(CHILD), str(disk.path)],
            stdout=subprocess.PIPE,
            cwd=ROOT,
        ) as child:
            assert child.stdout is not None
            written = 0
            for _ in range(rng.randrange(1, 400)):
                written = int(child.stdout.readline())
            child.send_signal(signal.SIGKILL)
            # What it wrote before the signal came.
            for line in child.stdout:
                written = int(line) if line.endswith(b"\n") else written
        assert child.returncode == -signal.SIGKILL
        file = SnapshotFile(str(disk.path), disk.clock, disk.threads.defer, disk.metrics)
        remembered = replay(file.lines(), rejoin_after_leave=False)
        wait_for(disk.clock, file.close())
        assert remembered.warnings == []
        assert remembered.clock >= written
        joined = remembered.clock + 1
        half = {**nodes_after(joined - 1), f"n {joined % 20}": f"10.0.0.1:{joined}"}
        assert remembered.nodes in (nodes_after(joined - 1), half, nodes_after(joined))


# Real agents.


class RealAgent:
    """A real agent, and what it says."""

    def __init__(self, binary: str, name: str, *options: str) -> None:
        self.bind = f"127.0.0.1:{free_port()}"
        self.said: list[str] = []
        self._process = subprocess.Popen(
            [
                binary, "agent", f"-node={name}", f"-bind={self.bind}", "-profile=local",
                f"-rpc-addr=127.0.0.1:{free_port()}", "-log-level=debug", *options,
            ],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip

    def wait(self, pattern: str) -> str:
        """Read on until it says something like this."""
        assert self._process.stdout is not None
        # Should it never say so, its end ends the waiting.
        alarm = threading.Timer(LIMIT, self._process.kill)
        alarm.start()
        try:
            for line in self._process.stdout:
                self.said.append(line)
                if re.search(pattern, line):
                    return line
        finally:
            alarm.cancel()
        raise AssertionError(f"it never said {pattern!r} but:\n{''.join(self.said)}")

    def end(self, number: signal.Signals) -> None:
        self._process.send_signal(number)
        output, _ = self._process.communicate(timeout=LIMIT)
        self.said += output.splitlines(keepends=True)


@contextmanager
def real_agent(binary: str, name: str, *options: str) -> Iterator[RealAgent]:
    while True:
        agent = RealAgent(binary, name, *options)
        # Another process may take the port before the agent binds it; then try another port.
        if "address already in use" not in agent.wait("Serf agent starting|address already in use"):
            break
        agent.end(signal.SIGKILL)
    try:
        yield agent
    finally:
        agent.end(signal.SIGKILL)


@pytest.mark.interop
@pytest.mark.parametrize("leaves", [False, True])
def test_the_file_of_a_real_agent_is_read(disk: Disk, serf_binary: str, leaves: bool) -> None:
    with real_agent(serf_binary, "other one") as other:
        own = [f"-snapshot={disk.path}", f"-join={other.bind}"]
        with real_agent(serf_binary, "real", *own) as real:
            real.wait("EventMemberJoin: other one")
            real.wait("Received event: member-join")  # only by then does it heed signals
            # An interrupt makes it leave, a termination does not; both write the file out.
            real.end(signal.SIGINT if leaves else signal.SIGTERM)
        lines = disk.open().lines()
    remembered = replay(lines, rejoin_after_leave=False)
    assert remembered.warnings == []
    assert remembered.clock > 0
    both = {"real": real.bind, "other one": other.bind}
    assert remembered.nodes == ({} if leaves else both)
    assert replay(lines, rejoin_after_leave=True).leave_ignored is leaves
    assert replay(lines, rejoin_after_leave=True).nodes.items() >= {"other one": other.bind}.items()


@pytest.mark.interop
@pytest.mark.parametrize("compacted", [False, True])
def test_a_real_agent_reads_the_file(disk: Disk, serf_binary: str, compacted: bool) -> None:
    with real_agent(serf_binary, "other one") as other:
        file = disk.open()
        written = Snapshot(replay([], rejoin_after_leave=False), rejoin_after_leave=False)
        file.append(written.member_joined("gone", "127.0.0.1:1"))
        file.append(written.member_joined("other one", other.bind))
        file.append(written.member_failed("gone"))
        file.append(written.clocks(member=500, event=600, query=700))
        file.append(written.incarnation(3))
        if compacted:
            file.replace(written.compacted())
            disk.threads.run()
        file.close()
        with real_agent(serf_binary, "real", f"-snapshot={disk.path}") as real:
            rejoined = real.wait("Re-joined to previously known node")
            assert rejoined.endswith(f"other one: {other.bind}\n")
            real.wait("Received event: member-join")
            real.end(signal.SIGTERM)
    # It found nothing wrong, and goes on with our clock.
    assert not [line for line in real.said if "snapshot" in line or "gone" in line]
    assert replay(disk.open().lines(), rejoin_after_leave=False).clock >= 500


# A file that is deleted


@pytest.mark.parametrize("with_directory", [False, True])
@pytest.mark.parametrize("then", ["a line", "a look", "the stop"])
def test_a_deleted_snapshot_comes_back_whole(disk: Disk, with_directory: bool, then: str) -> None:
    file = disk.open()
    file.append(["a"])
    disk.clock.advance(FLUSH_WITHIN)
    disk.path.unlink()
    if with_directory:
        disk.path.parent.rmdir()
    file.append(["b"])
    if then == "a line":
        disk.clock.advance(FLUSH_WITHIN)
    elif then == "a look":
        file.restore_if_gone()
    else:
        file.close()
    disk.threads.run()
    assert disk.read() == "a\nb\n"
    if then != "the stop":
        file.append(["c"])
        disk.clock.advance(FLUSH_WITHIN)
        assert (disk.read(), disk.threads.waiting) == ("a\nb\nc\n", [])


@pytest.mark.parametrize("write", [SnapshotFile.append, SnapshotFile.replace])
def test_lines_wait_for_earlier_writes_whose_time_does_not_count_as_a_hang(disk, caplog, write):
    file = disk.open()
    journals = [deferLater(disk.clock, 2 * WRITE_TIME_MAX)]
    file.earlier_writes = lambda: journals
    write(file, ["event-clock: 7"])
    for _ in range(int(2 * WRITE_TIME_MAX) - 1):
        disk.clock.advance(1)
        disk.threads.run()
    assert disk.read() == ""
    disk.clock.advance(1)
    disk.threads.run()
    assert (disk.read(), logged_errors(caplog)) == ("event-clock: 7\n", [])


def test_a_write_that_hangs_after_the_earlier_ones_is_noticed(disk):
    file = disk.open()
    journals = [deferLater(disk.clock, 3)]
    file.earlier_writes = lambda: journals
    disk.threads.hang = True
    file.append(["event-clock: 7"])
    disk.clock.pump([FLUSH_WITHIN, 3, WRITE_TIME_MAX - 1])
    assert file.problem.current is None
    disk.clock.advance(1)
    assert "has not answered" in file.problem.current.cause
