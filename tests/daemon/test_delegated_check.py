"""The check of `systemctl reload` runs in a child of the daemon if the unit has credentials.

Here the credential is a variable that only the daemon has. tests/systemd hides real ones.
"""

import os
import signal
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from serfd.base.errors import EXIT_CANNOT
from tests.end_to_end.processes import LIMIT, command_of, until
from tests.end_to_end.processes import agents as agents

pytestmark = pytest.mark.daemon

PLUGIN = """
import os, signal, threading
from serfd.hooks import hookimpl
os.environ["ONLY_THE_DAEMON_HAS_IT"]
@hookimpl
def start(): pass
"""


class Unit:
    """A running daemon, and the commands of its unit."""

    def __init__(self, agents, folder, runtime, *, has_credentials=True):
        self.plugin, self.socket = folder / "a.py", Path(runtime, "check.sock")
        self.plugin.write_text(PLUGIN)
        env = {"RUNTIME_DIRECTORY": runtime}
        if has_credentials:
            env["CREDENTIALS_DIRECTORY"] = str(folder)
        config = {"plugin_dirs": [str(folder)], "plugins": {"a": {}}}
        self.daemon = agents.start(
            "serfd", "n1", config=config, env=env | {"ONLY_THE_DAEMON_HAS_IT": "1"}
        )
        self._env = os.environ | env | {"MAINPID": str(self.daemon.pid)}
        self._check = [*command_of("serfd"), "--check", "--config", folder / "n1.toml"]

    def start_check(self):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen(self._check, env=self._env, text=True, **pipes)

    def check(self):
        with self.start_check() as check:
            output, _ = check.communicate(timeout=LIMIT)
        return check.returncode, output

    def refuses_a_reload(self, why):
        def lines():
            return [line for line in self.daemon.log().splitlines() if "Failed to reload" in line]

        until("the daemon refuses the reload", lines)
        [line] = lines()
        assert why in line


@pytest.fixture
def runtime():
    with TemporaryDirectory() as folder:  # the test's own may be too long for a socket's path
        yield folder


@pytest.fixture
def unit(agents, tmp_path, runtime):
    return Unit(agents, tmp_path, runtime)


def test_the_check_sees_what_the_daemon_sees_and_still_finds_mistakes(unit):
    status, output = unit.check()
    assert (status, output.splitlines()[-1]) == (0, "The configuration is good. Plugins: a.")
    assert unit.socket.stat().st_mode & 0o777 == 0o600
    unit.plugin.write_text("raise ValueError('a typo')")
    status, output = unit.check()
    assert (status, "a typo" in output) == (EXIT_CANNOT, True)
    unit.refuses_a_reload("a typo")


def test_without_credentials_the_check_runs_by_itself(agents, tmp_path, runtime):
    status, output = Unit(agents, tmp_path, runtime, has_credentials=False).check()
    assert (status, "ONLY_THE_DAEMON_HAS_IT" in output) == (EXIT_CANNOT, True)


@pytest.mark.slow
def test_a_check_that_crashes_fails_the_reload(unit):
    unit.plugin.write_text(f"{PLUGIN}os.kill(os.getppid(), signal.SIGKILL)")  # the check
    status, output = unit.check()
    assert (status, "signal: killed" in output) == (EXIT_CANNOT, True)
    unit.refuses_a_reload("crashed or timed out")


@pytest.mark.slow
def test_a_check_that_hangs_ends_with_its_client(unit, tmp_path):
    hung = tmp_path / "hung"
    hang = f"os.symlink(f'/proc/{{os.getpid()}}', '{hung}'); threading.Event().wait()"
    unit.plugin.write_text(PLUGIN + hang)
    with unit.start_check() as check:
        until("the check hangs", hung.exists)
        check.send_signal(signal.SIGKILL)  # as systemd does after its timeout
    until("the daemon's child has ended", lambda: not hung.exists())
    unit.refuses_a_reload("crashed or timed out")
    unit.plugin.write_text(PLUGIN)
    assert unit.check()[0] == 0
