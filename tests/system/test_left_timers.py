"""A stop of serfd, while a removed plugin's `threading.Timer` is pending."""

import signal

import pytest

from tests.system.processes import SERFCTL, run

pytestmark = [pytest.mark.daemon, pytest.mark.slow]

PLUGIN = """
import threading, time
from unittest import mock
from serfd.hooks import hookimpl

class DueAtTheExit(threading.Event):
    def wait(self, timeout):
        threading.main_thread().join()

class Repeating(threading.Timer):
    def run(self):
        while not self.finished.wait(self.interval):
            self.function()

def begin(name, kind=threading.Timer, ago=0, event=threading.Event):
    timer = kind(3600, lambda: open(name, "w").close())
    timer.name, timer.finished = name, event()
    with mock.patch("time.monotonic", return_value=time.monotonic() - ago):
        timer.start()

@hookimpl
def start():
    begin("distant")
    begin("repeating", Repeating, ago=7200)
    begin("imminent", ago=3580, event=DueAtTheExit)
"""


def test_a_stop_waits_only_for_the_timers_that_can_fire_in_time(agents, tmp_path):
    (folder := tmp_path / "plugins.d").mkdir()
    (folder / "hourly.py").write_text(PLUGIN)
    agent = agents.start("serfd", "n1", config={"drop_in_dir": str(folder)})
    agent.wait_until_ready()
    (folder / "hourly.py").unlink()
    assert run(SERFCTL, "reload", "-rpc-addr", agent.rpc_addr).returncode == 0
    agent.signal(signal.SIGUSR2)
    assert agent.exit_code() == 0
    assert "abandoning" not in agent.log()
    for name in ("distant", "repeating"):
        assert f"plugin hourly: cancelling the timer {name!r}" in agent.log()
    assert (tmp_path / "imminent").exists()
