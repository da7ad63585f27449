"""The deadline that all waits for a disk share."""

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock

from serfd.system.storage.disk_deadline import HANGS, WRITE_TIME_MAX, DiskDeadline
from serfd.system.storage.state_file import StateFile
from tests.agent.outcomes import outcome
from tests.threads import threads_on, wait_for


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def reports():
    return []


@pytest.fixture
def disk(clock, reports):
    return DiskDeadline(clock, reports.append)


def test_work_that_ends_in_time_gives_its_result_or_its_error(disk, clock, reports, tmp_path):
    in_thread = threads_on(clock)
    assert wait_for(clock, disk.run(in_thread, int, "7")) == 7
    with pytest.raises(IsADirectoryError):
        wait_for(clock, disk.run(in_thread, tmp_path.read_bytes))
    assert (reports, clock.getDelayedCalls()) == ([], [])


def test_work_that_has_ended_already_gives_its_result_or_its_error(disk, clock, reports):
    assert outcome(disk.run(succeed, 7)) == 7
    assert isinstance(outcome(disk.run(fail, PermissionError())), PermissionError)
    assert (reports, clock.getDelayedCalls()) == ([], [])


def test_the_disk_hangs_until_all_overdue_work_has_ended_and_gets_no_more(disk, clock, reports):
    first, second = Deferred(), Deferred()
    results = [disk.run(lambda: first)]
    clock.advance(WRITE_TIME_MAX - 1)
    results.append(disk.run(lambda: second))
    assert not results[0].called
    clock.advance(1)
    results.append(disk.run(lambda: pytest.fail("work has begun on a disk that hangs")))
    assert [repr(outcome(each)) for each in results] == [repr(TimeoutError(HANGS))] * 3
    clock.advance(WRITE_TIME_MAX)
    first.callback(None)
    assert reports == [HANGS]
    second.errback(OSError())
    assert (reports, outcome(disk.run(succeed, 7))) == ([HANGS, ""], 7)


def test_a_caller_that_cancels_leaves_the_work_running(disk, clock, reports):
    work = Deferred()
    result = disk.run(lambda: work)
    result.cancel()
    clock.advance(WRITE_TIME_MAX)
    assert isinstance(outcome(result), CancelledError)
    assert (work.called, reports) == (False, [HANGS])


def test_a_state_files_save_waits_for_a_slow_disk_and_save_in_time_does_not(tmp_path):
    clock, writes, results = Clock(), [], []

    def in_thread(*_):
        writes.append(Deferred())
        return writes[-1]

    file = StateFile(tmp_path / "file", dict, in_thread, clock)
    file.save().addCallback(results.append)
    file.save_in_time().addCallback(results.append)
    clock.advance(WRITE_TIME_MAX)
    assert [each.endswith(HANGS) for each in results] == [True]
    writes[0].callback("")
    assert results[1:] == [""]
