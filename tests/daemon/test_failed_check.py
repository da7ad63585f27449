"""A failing `serfd --check` tells the daemon of its unit, and no other process."""

import shutil
import signal
import subprocess
from functools import partial

import pytest

from serfd.daemon import failed_check
from serfd.errors import ConfigError


@pytest.fixture
def main_process(tmp_path, monkeypatch):
    """Starts a process with a given name, and makes it the main process of this one's unit."""
    started = []

    def start(name):
        (tmp_path / name).symlink_to(shutil.which("sleep"))
        # Under nohup, the process would inherit that SIGHUP is ignored.
        restore = partial(signal.signal, signal.SIGHUP, signal.SIG_DFL)
        started.append(subprocess.Popen([tmp_path / name, "1000"], preexec_fn=restore))
        monkeypatch.setenv("MAINPID", str(started[0].pid))
        monkeypatch.setenv("RUNTIME_DIRECTORY", f"{tmp_path}:{tmp_path / 'second'}")
        return started[0]

    yield start
    started[0].kill()
    started[0].wait()


def test_the_daemon_gets_a_signal_and_refuses_one_reload(main_process):
    daemon = main_process("serfd")
    failed_check.tell_daemon("unknown key 'größe'")
    assert daemon.wait(timeout=30) == -signal.SIGHUP
    with pytest.raises(ConfigError, match="unknown key 'größe'"):
        failed_check.raise_if_told()
    failed_check.raise_if_told()


def test_another_service_that_runs_the_check_is_left_alone(main_process):
    other = main_process("haproxy")
    failed_check.tell_daemon("unknown key")
    failed_check.raise_if_told()
    other.terminate()
    assert other.wait(timeout=30) == -signal.SIGTERM
