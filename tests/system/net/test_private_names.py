"""Every private name of Twisted that serfd uses: it exists, and serfd works without it."""

import os
import signal

from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.process import Process, reapAllProcesses

from serfd.system.subprocesses.process import run_process


def test_the_installed_twisted_has_them_all():
    assert hasattr(Process, "_fork")
    assert hasattr(AsyncioSelectorReactor, "_onTimer")
    assert "_timerHandle" in AsyncioSelectorReactor.__init__.__code__.co_names


def test_a_program_without_a_group_of_its_own_still_times_out(monkeypatch, reactor, run_until):
    monkeypatch.delattr("serfd.system.subprocesses.process._GroupLeader._fork")
    ended = run_process(reactor, ["sleep", "9"], env=os.environ, timeout=0.05, output_max=1)
    run_until(lambda: reapAllProcesses() or ended.called)
    assert ended.result.status == -signal.SIGTERM
