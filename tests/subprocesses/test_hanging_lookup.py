"""A program on a disk that hangs blocks neither the reactor nor other programs."""

import os
import threading

import pytest
from twisted.internet.defer import CancelledError, Deferred, execute
from twisted.internet.task import Clock

from serfd.agent.running_node import RunningNode
from serfd.storage.disk_deadline import HANGS, WRITE_TIME_MAX
from serfd.storage.lookups import Lookups
from serfd.subprocesses import process
from tests.plugins.agents import agent_in


class Disk:
    """Runs programs, whose lookups wait while `hangs` is set."""

    def __init__(self, monkeypatch):
        self.clock, self.hangs, self.waiting, self.started = Clock(), True, [], []
        self.lookups = Lookups(self.in_thread, self.clock)
        monkeypatch.setattr(process, "_GroupLeader", lambda *args, **_: self.started.append(args))

    def in_thread(self, work):
        if not self.hangs:
            return execute(work)
        self.waiting.append(Deferred().addCallback(lambda _: work()))
        return self.waiting[-1]

    def run(self, *argv):
        return process.run_process(
            self.clock, argv, env={}, timeout=60, output_max=1, look_up=self.lookups.run
        )


@pytest.fixture
def disk(monkeypatch):
    return Disk(monkeypatch)


def error_of(result):
    errors = []
    result.addErrback(lambda failure: errors.append(failure.value))
    (error,) = errors
    return error


def test_only_that_program_fails_and_it_takes_one_thread(disk):
    first = disk.run("/bin/true", "1")
    disk.clock.advance(WRITE_TIME_MAX)
    for result in first, disk.run("/bin/true", "2"), disk.run("/bin/sh", "-c", "/bin/true 3"):
        error = error_of(result)
        assert (error.filename, error.strerror) == ("/bin/true", HANGS)
    disk.hangs = False
    disk.run("/bin/false")
    (waiting,) = disk.waiting
    waiting.callback(None)
    disk.run("/bin/true", "4")
    assert [each[2] for each in disk.started] == [("/bin/false",), ("/bin/true", "4")]


def test_a_slow_lookup_counts_towards_the_timeout(disk):
    disk.run("/bin/true")
    disk.clock.advance(4)
    disk.waiting[0].callback(None)
    assert disk.started[0][5].time_left == 56


def test_a_run_that_is_cancelled_during_its_lookup_never_starts(disk):
    result = disk.run("/bin/true")
    result.cancel()
    disk.waiting[0].callback(None)
    assert (type(error_of(result)), disk.started) == (CancelledError, [])


def test_the_daemon_reads_a_script_and_its_interpreter_in_a_thread(
    serf_cluster, disk, monkeypatch, tmp_path
):
    script, read = tmp_path / "script", []
    script.write_text("#!/elsewhere/python -u\n")
    script.chmod(0o755)
    node = agent_in(serf_cluster(1))._agent
    is_file = os.path.isfile
    monkeypatch.setattr(
        os.path, "isfile", lambda it: read.append((it, threading.current_thread())) or is_file(it)
    )
    RunningNode.run(node, [str(script)], env={}, timeout=None, output_max=1)
    assert len(disk.started) == 1
    assert {path for path, _ in read} == {str(script), "/elsewhere/python"}
    assert threading.current_thread() not in {thread for _, thread in read}
