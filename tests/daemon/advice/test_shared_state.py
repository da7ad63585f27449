"""Daemons that share their state. Each call of `warn_of_shared_state` stands for one daemon."""

import os
import subprocess
from unittest.mock import patch

import pytest

from serfd.config.settings import Config
from serfd.daemon.advice import shared_state
from serfd.daemon.advice.shared_state import warn_of_shared_state
from serfd.system.storage.atomic_file import write_atomically


@pytest.fixture(autouse=True)
def end_daemons():
    """Yield a function that closes the files which no fork inherits, as a crash does."""

    def end_daemons():
        while kept:
            os.close(kept.pop())

    kept = []
    with patch.object(shared_state, "keep_from_forks", kept.append):
        yield end_daemons
    end_daemons()


def test_the_second_daemon_warns_even_if_the_first_found_no_directory(tmp_path, caplog):
    (tmp_path / "link").symlink_to("state")
    warn_of_shared_state(Config(state_dir=f"{tmp_path}/state"))
    warn_of_shared_state(Config(state_dir=f"{tmp_path}/link"))
    [warning] = caplog.messages
    assert warning.startswith(f"state_dir {tmp_path}/link is in use by another daemon")


def test_a_shared_snapshot_is_noticed_after_a_compaction(tmp_path, caplog):
    for _ in range(2):
        write_atomically(tmp_path / "snapshot", b"")
        warn_of_shared_state(Config(snapshot_path=f"{tmp_path}/snapshot"))
    [warning] = caplog.messages
    assert warning.startswith("snapshot_path ")


def test_daemons_with_their_own_state_or_none_are_quiet(tmp_path, caplog):
    warn_of_shared_state(Config(state_dir=str(tmp_path)))
    for name in "ab":
        (tmp_path / name).touch()
        warn_of_shared_state(Config(snapshot_path=f"{tmp_path}/{name}"))
        warn_of_shared_state(Config(snapshot_path=os.devnull))
        warn_of_shared_state(Config())
    assert caplog.messages == []


def test_a_start_after_a_crash_is_quiet(tmp_path, caplog, end_daemons):
    warn_of_shared_state(Config(state_dir=str(tmp_path)))
    end_daemons()
    warn_of_shared_state(Config(state_dir=str(tmp_path)))
    assert caplog.messages == []


def test_a_handler_can_still_lock_the_directory(tmp_path):
    warn_of_shared_state(Config(state_dir=str(tmp_path)))
    assert subprocess.run(["flock", "-n", tmp_path, "true"]).returncode == 0
