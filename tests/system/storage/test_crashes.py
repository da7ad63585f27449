"""After a crash at any step, each file can be read and has all that was promised."""

import errno
import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock

from plugins.runner.messages import Authenticator, Refused, Start
from serfd.base.errors import CommandError
from serfd.base.metrics import Metrics
from serfd.hooks import write_atomically
from serfd.protocol.serf.snapshot import Remembered, replay
from serfd.system.storage.keyring_file import RETRY_AFTER, KeyringFile, load_keyring
from serfd.system.storage.snapshot_file import FLUSH_WITHIN, SnapshotFile
from serfd.system.storage.tags_file import encode_tags_file, load_tags
from tests.disk import Crash, Disk, recorded
from tests.system.storage.threads import Threads
from tests.threads import threads_on, wait_for

STATES = 3
"""How many contents are written one after the other; the first is 1, and 0 is no file."""


class Whole(NamedTuple):
    """A file that is replaced as a whole."""

    write: Callable[[str, int], None]
    """Write the state of this number. Raises an exception if that is impossible."""
    read: Callable[[str], int]
    """Return the number of the state. Raises an exception if the file is unusable."""


def _write_keyring(path: str, state: int) -> None:
    clock = Clock()
    file = KeyringFile(path, threads_on(clock), clock)
    error = wait_for(clock, file.save((bytes([state] * 32),)))
    if error is not None:
        raise CommandError(error)


def _read_tags(path: str) -> int:
    return int(load_tags(path).get("state", "0"))


def _authenticator(path: str, clock: Clock) -> Authenticator:
    return Authenticator(
        "secret", Path(path), lambda: 0.0, in_thread=threads_on(clock), clock=clock
    )


def _admit(path: str, state: int) -> None:
    clock = Clock()
    error = wait_for(
        clock, _authenticator(path, clock).admit(Start(job="backup", id=f"{state:016}"))
    )
    if error != "":
        raise OSError(error)


def _admitted(path: str) -> int:
    """Return the last request that would not be let in again."""
    authenticator = _authenticator(path, Clock())
    for state in range(99, 0, -1):
        try:
            authenticator.check(Start(job="backup", id=f"{state:016}"))
        except Refused:
            return state
    return 0


FILES = {
    "keyring": Whole(_write_keyring, lambda path: load_keyring(path)[0][0]),
    "tags": Whole(
        lambda path, state: write_atomically(path, encode_tags_file({"state": str(state)})),
        _read_tags,
    ),
    "requests of the runner": Whole(_admit, _admitted),
    "a plugin's own": Whole(
        lambda path, state: write_atomically(path, b"%d" % state),
        lambda path: int(Path(path).read_bytes()),
    ),
}


for_each_file = pytest.mark.parametrize("file", FILES.values(), ids=list(FILES))


def left_by(crash: Crash, folder: Path) -> Path:
    """Put the files that a crash left into the directory."""
    for path in folder.iterdir():
        path.unlink()
    for name, content in crash.files.items():
        (folder / name).write_bytes(content)
    return folder


@pytest.fixture
def folders(tmp_path: Path) -> tuple[Path, Path]:
    """A directory to write to, and one for what is found after a crash."""
    before, after = tmp_path / "before", tmp_path / "after"
    before.mkdir()
    after.mkdir()
    return before, after


@for_each_file
def test_a_file_always_has_the_last_content_that_was_promised_or_the_next(
    folders: tuple[Path, Path], file: Whole
) -> None:
    before, after = folders
    with recorded(before) as disk:
        for state in range(1, STATES + 1):
            file.write(str(before / "file"), state)
            disk.promise(state)
    crashes = [*disk.kills(), *disk.power_failures()]
    assert len(crashes) > 50
    for crash in crashes:
        path = left_by(crash, after) / "file"
        state = file.read(str(path)) if path.exists() else 0
        promised = crash.promised[-1] if crash.promised else 0
        assert state in (promised, promised + 1), crash


@for_each_file
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO], ids=os.strerror)
def test_while_a_disk_fails_the_old_content_stays_and_afterwards_it_can_be_replaced(
    tmp_path: Path, file: Whole, number: int
) -> None:
    path = str(tmp_path / "file")
    with recorded(tmp_path) as disk:
        file.write(path, 1)
        state, calls = 1, disk.calls
        for first in range(1, calls + 1):
            disk.fails_from(disk.calls + first, number)
            with pytest.raises((OSError, CommandError), match=os.strerror(number)):
                file.write(path, state + 1)
            disk.works()
            # If only syncing the directory failed, the new content is there already.
            assert file.read(path) == state + (first == calls)
            assert os.listdir(tmp_path) == ["file"]
            state += 2
            file.write(path, state)
            assert file.read(path) == state


# The snapshot, to which lines are appended.

ALIVE = "alive: n1 10.0.0.1:1"


class Writer:
    """A snapshot file with its clock and threads."""

    def __init__(self, folder: Path) -> None:
        self.clock = Clock()
        self.threads = Threads(self.clock)
        self.file = SnapshotFile(
            str(folder / "snapshot"), self.clock, self.threads.defer, Metrics()
        )


def restarted(folder: Path) -> Remembered:
    """Read the snapshot as a daemon does that starts after the crash."""
    writer = Writer(folder)
    remembered = replay(writer.file.lines(), rejoin_after_leave=False)
    wait_for(writer.clock, writer.file.close())
    return remembered


def live(disk: Disk, writer: Writer) -> None:
    """Append and compact; leave during a compaction.

    Each promise is the last clock that is in the file, and what must survive a power failure.
    """
    file = writer.file
    file.append([ALIVE, "clock: 1"])
    writer.clock.advance(FLUSH_WITHIN)
    disk.promise((1, ""))
    file.replace([ALIVE, "clock: 1"])
    writer.threads.run()
    disk.promise((1, "n1"))
    file.append(["clock: 2"])
    file.replace([ALIVE, "clock: 2"])
    file.append(["clock: 3"])
    writer.clock.advance(FLUSH_WITHIN)
    disk.promise((3, "n1"))
    writer.threads.run()
    file.append(["clock: 4"])
    file.replace([ALIVE, "clock: 4"])
    file.append(["leave"])
    file.flush(sync=True)
    writer.clock.advance(0)
    disk.promise((0, "leave"))
    writer.threads.run()
    file.append(["clock: 5"])
    writer.clock.advance(FLUSH_WITHIN)
    disk.promise((5, "leave"))


def test_a_snapshot_loses_nothing_when_the_process_is_killed(folders: tuple[Path, Path]) -> None:
    before, after = folders
    with recorded(before) as disk:
        live(disk, Writer(before))
    for crash in disk.kills():
        found = restarted(left_by(crash, after))
        clock, synced = crash.promised[-1] if crash.promised else (0, "")
        assert found.warnings == []
        assert found.clock >= clock or not found.nodes, crash
        assert not (synced == "leave" and found.nodes), crash


def test_a_snapshot_survives_a_power_failure_without_what_was_not_synced(
    folders: tuple[Path, Path],
) -> None:
    before, after = folders
    with recorded(before) as disk:
        live(disk, Writer(before))
    crashes = list(disk.power_failures())
    assert len(crashes) > 100
    for crash in crashes:
        found = restarted(left_by(crash, after))
        synced = crash.promised[-1][1] if crash.promised else ""
        if synced == "leave":
            assert found.nodes == {}, crash
        elif synced == "n1" and b"leave" not in crash.files["snapshot"]:
            assert found.nodes == {"n1": "10.0.0.1:1"}, crash


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO], ids=os.strerror)
def test_a_snapshot_is_complete_soon_after_a_disk_works_again(
    folders: tuple[Path, Path], number: int, caplog: pytest.LogCaptureFixture
) -> None:
    before, after = folders
    caplog.set_level(logging.INFO)
    with recorded(before) as disk:
        live(disk, Writer(before))
    for first in range(2, disk.calls + 1):  # the first one creates the file
        caplog.clear()
        with recorded(left_by(Crash({}, [], 0), before)) as disk:
            writer = Writer(before)
            disk.fails_from(first, number)
            live(disk, writer)
            disk.works()
            for _ in range(2):
                writer.clock.advance(RETRY_AFTER)
                writer.threads.run()
        assert [record.levelname for record in caplog.records] == ["ERROR", "INFO"]
        assert os.strerror(number).lower() in caplog.messages[0]
        for crash in disk.power_failures(first=len(disk.steps)):
            found = restarted(left_by(crash, after))
            assert (found.nodes, found.clock, found.warnings) == ({}, 5, []), first


STEPS = st.lists(
    st.sampled_from(
        ["line", "line", "compact", "thread", "thread", "time", "sync", "full", "faulty", "works"]
    ),
    max_size=25,
)


def nodes_after(clock: int) -> dict[str, str]:
    """Each line has a clock and one of three members, at a new port."""
    last = range(max(1, clock - 2), clock + 1)
    return {f"n{each % 3}": f"10.0.0.1:{each}" for each in last}


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(steps=STEPS, is_slow=st.booleans())
def test_whatever_happens_to_the_disk_a_snapshot_is_whole_after_a_kill(
    folders: tuple[Path, Path], steps: list[str], is_slow: bool
) -> None:
    before, after = folders
    clock = 0
    with recorded(left_by(Crash({}, [], 0), before)) as disk:
        writer = Writer(before)
        file, writer.threads.hang = writer.file, is_slow
        for step in steps:
            match step:
                case "line":
                    clock += 1
                    file.append([f"alive: n{clock % 3} 10.0.0.1:{clock}", f"clock: {clock}"])
                case "compact":
                    nodes = nodes_after(clock).items()
                    file.replace([f"alive: {n} {at}" for n, at in nodes] + [f"clock: {clock}"])
                case "thread":
                    if writer.threads.waiting:
                        writer.threads.run_one()
                case "time":
                    writer.clock.advance(RETRY_AFTER)
                case "sync":
                    file.flush(sync=True)
                case "full":
                    disk.fails_from(disk.calls + 1, errno.ENOSPC)
                case "faulty":
                    disk.fails_from(disk.calls + 2, errno.EIO)
                case _:
                    disk.works()
            writer.clock.advance(0)
            if not (file.errors or (is_slow and writer.threads.waiting)):
                disk.promise(clock if step in ("time", "sync") else 0)
        disk.works()
        for _ in range(3):
            writer.clock.advance(RETRY_AFTER)
            writer.threads.run()
        disk.promise(clock)
        file.close()
        writer.threads.run()
    for crash in disk.kills():
        found = restarted(left_by(crash, after))
        assert found.warnings == []
        assert found.clock >= max(crash.promised, default=0), crash
        assert found.nodes in (nodes_after(found.clock), nodes_after(found.clock + 1)), crash
