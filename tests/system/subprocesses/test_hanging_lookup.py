"""A program on a disk that hangs blocks neither the reactor nor other programs."""

import os
import threading

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from serfd.agent.running_node import RunningNode
from serfd.system.storage.disk_deadline import HANGS, WRITE_TIME_MAX
from serfd.system.storage.lookups import Lookups
from serfd.system.subprocesses import process
from tests.plugins.agents import agent_in
from tests.threads import threads_on


class Disk:
    """Runs programs, whose lookups wait while `hangs` is set."""

    def __init__(self, monkeypatch):
        self.clock, self.hangs, self.waiting, self.started = Clock(), True, [], []
        self.problems = []
        self.lookups = Lookups(self.in_thread, self.clock, self.report)
        monkeypatch.setattr(process, "GroupLeader", lambda *args, **_: self.started.append(args))

    def in_thread(self, work):
        if not self.hangs:
            return threads_on(self.clock)(work)
        self.waiting.append(Deferred().addCallback(lambda _: work()))
        return self.waiting[-1]

    def report(self, problem):
        self.problems.append(problem.cause)
        return lambda: self.problems.remove(problem.cause)

    def run(self, *argv, timeout=60):
        return process.run_process(
            self.clock, argv, env={}, timeout=timeout, output_max=1, look_up=self.lookups.run
        )


@pytest.fixture
def disk(monkeypatch):
    return Disk(monkeypatch)


def error_of(result):
    errors = []
    result.addErrback(lambda failure: errors.append(failure.value))
    (error,) = errors
    return error


@pytest.mark.parametrize("timeout", [60, None])
def test_a_slow_disk_is_a_problem_takes_one_thread_and_only_delays_its_programs(disk, timeout):
    disk.run("/bin/true", "1", timeout=timeout)
    disk.clock.advance(WRITE_TIME_MAX)
    assert disk.problems == [f"the start of /bin/true is delayed: {HANGS}"]
    disk.run("/bin/true", "2", timeout=timeout)
    disk.run("/bin/sh", "-c", "/bin/true 3", timeout=timeout)
    disk.clock.advance(50)
    disk.hangs = False
    disk.run("/bin/false")
    (waiting,) = disk.waiting
    waiting.callback(None)
    first, *delayed = (each[2][-1] for each in disk.started)
    assert (first, delayed) == ("/bin/false", ["1", "2", "/bin/true 3"])
    assert (disk.problems, disk.clock.getDelayedCalls()) == ([], [])


def test_a_start_fails_at_its_timeout_and_the_problem_lasts_until_the_disk_answers(disk):
    for _ in range(3):
        result = disk.run("/bin/true")
        disk.clock.advance(59)
        assert not result.called
        disk.clock.advance(1)
        error = error_of(result)
        assert (error.filename, error.strerror) == (
            "/bin/true", "the disk has not answered within 60 s",
        )  # fmt: skip
        assert len(disk.problems) == 1
    disk.waiting[0].callback(None)
    assert (len(disk.waiting), disk.started, disk.problems) == (1, [], [])


def test_a_lookup_that_is_answered_at_once_sets_no_timer(disk):
    disk.hangs, disk.clock.callLater = False, None
    disk.run("/bin/true")
    assert len(disk.started) == 1


def test_a_slow_lookup_counts_towards_the_timeout(disk):
    disk.run("/bin/true")
    disk.clock.advance(4)
    disk.waiting[0].callback(None)
    assert disk.started[0][5].time_left == 56


def test_a_run_that_is_cancelled_during_its_lookup_never_starts(disk):
    for _ in "in a thread", "held back":
        result = disk.run("/bin/true")
        result.cancel()
        assert type(error_of(result)) is CancelledError
        disk.clock.advance(WRITE_TIME_MAX)
    disk.waiting[0].callback(None)
    assert (len(disk.waiting), disk.started) == (1, [])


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
