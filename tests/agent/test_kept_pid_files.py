"""The daemon's pid files, with real processes."""

import signal
import subprocess

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.agent.kept_pid_files import KeptPidFiles
from serfd.system.subprocesses.pid_file import PidFiles
from tests.threads import threads_on


@pytest.fixture
def program():
    """It runs until it is killed, and prints a line when it is ready and at each SIGTERM."""
    argv = ["sh", "-c", "trap echo TERM; echo; while :; do sleep 0.01; done"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, process_group=0) as process:
        process.stdout.readline()
        yield process
        process.kill()


def pid_files_on(clock):
    return KeptPidFiles(threads_on(clock), clock)


def test_the_next_daemon_ends_a_program_at_its_timeout(program, tmp_path):
    file, clock = str(tmp_path / "pid"), Clock()
    pid_files_on(Clock()).remember(file, program.pid, 600)
    files = pid_files_on(clock)
    assert files.running_for(file) is not None
    assert [call.getTime() for call in clock.getDelayedCalls()] == pytest.approx([600, 605], abs=2)
    clock.advance(600)
    assert program.stdout.readline() == b"\n"
    clock.advance(5)
    assert (program.wait(60), files.running_for(file)) == (-signal.SIGKILL, None)


def test_a_program_that_is_only_looked_at_is_adopted_at_the_next_attempt(program, tmp_path):
    file, clock = str(tmp_path / "pid"), Clock()
    pid_files_on(Clock()).remember(file, program.pid, 600)
    files = pid_files_on(clock)
    assert files.running_for(file, adopt=False) is not None
    assert clock.getDelayedCalls() == []
    for _ in range(2):
        with pytest.raises(BlockingIOError):
            files.check_ended(file, 5)
    assert [call.getTime() for call in clock.getDelayedCalls()] == pytest.approx([600, 605], abs=2)


def test_a_program_is_known_while_the_disk_hangs_and_the_last_one_is_written(program, tmp_path):
    def in_thread(work):
        writes.append(Deferred().addCallback(lambda _: work()))
        return writes[-1]

    file, writes = str(tmp_path / "pid"), []
    files = KeptPidFiles(in_thread, Clock())
    for pid in 1, 1, program.pid:
        files.remember(file, pid, None)
    with pytest.raises(BlockingIOError, match=f"process {program.pid}"):
        files.check_ended(file, 5)
    for write in writes:
        write.callback(None)
    assert (len(writes), PidFiles().last(file).pid) == (2, program.pid)
