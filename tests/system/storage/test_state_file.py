"""A state file on a disk that fails or hangs."""

import json

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.base.errors import NotStored
from serfd.system.storage.disk_deadline import WRITE_TIME_MAX
from serfd.system.storage.state_file import RETRY, StateFile
from tests.agent.outcomes import outcome


class Disk:
    """Carries out a write when the test says so."""

    def __init__(self, path):
        self.path, self.clock, self.value, self.writes = path, Clock(), 0, []
        self.file = StateFile(path, lambda: self.value, self._in_thread, self.clock)

    def _in_thread(self, function, *args):
        self.writes.append(write := Deferred().addCallback(lambda _: function(*args)))
        return write

    def finish_write(self):
        self.writes.pop(0).callback(None)

    def commit(self, value):
        self.value = value
        return self.file.commit()

    def stored(self):
        return json.loads(self.path.read_text())["state"]


@pytest.fixture
def disk(tmp_path):
    return Disk(tmp_path / "state.json")


def test_commits_during_a_write_share_the_next_and_fire_when_their_value_is_stored(disk):
    first, second, third = map(disk.commit, (1, 2, 3))
    disk.finish_write()
    assert (outcome(first), second.called, disk.stored()) == (None, False, 1)
    disk.finish_write()
    assert (outcome(second), outcome(third), disk.stored()) == (None, None, 3)
    assert disk.writes == disk.clock.getDelayedCalls() == []


def test_a_failed_write_is_a_problem_until_it_has_been_repeated(disk, tmp_path):
    (obstacle := tmp_path / "state.json.new").mkdir()
    committed = disk.commit(1)
    disk.finish_write()
    assert isinstance(outcome(committed), NotStored)
    assert disk.file.problem.current.cause == f"cannot write {disk.path}: Is a directory"
    obstacle.rmdir()
    disk.clock.advance(RETRY)
    disk.finish_write()
    assert (disk.file.problem.current, disk.stored()) == (None, 1)


def test_a_hanging_write_is_a_problem_and_only_a_stop_keeps_waiting_for_it(disk):
    first, second = disk.commit(1), disk.commit(2)
    disk.clock.advance(WRITE_TIME_MAX)
    assert "has not answered for 5 s" in disk.file.problem.current.cause
    for committed in (first, second, disk.commit(3)):
        assert isinstance(outcome(committed), NotStored)
    stopped = disk.file.stop()
    disk.finish_write()
    assert not stopped.called
    disk.finish_write()
    assert (outcome(stopped), disk.file.problem.current, disk.stored()) == ("", None, 3)


def test_a_cancelled_commit_is_still_written(disk):
    committed = disk.commit(1)
    committed.addErrback(lambda _: None).cancel()
    disk.finish_write()
    assert disk.stored() == 1
