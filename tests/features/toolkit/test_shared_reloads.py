"""Generated files with the same reload command."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from tests.features.toolkit.generated_files import Generated, exited


class Files:
    """Two files of one program. The check of `config` takes a second; `map` has none."""

    def __init__(self, cluster, folder, **of_config):
        self.reloads = []
        """At each reload, the last line of both files."""
        self.check = lambda: deferLater(self.map.agent.reactor, 1, exited)
        self.reload = lambda: self.exit_soon(0)
        for name in ("config", "map"):
            (folder / name).mkdir()
        self.map = Generated(cluster, folder / "map", plugin="map", reload=("reload",))
        settings = {"reload": ("reload",), "check": ("check", "{}"), **of_config}
        self.config = Generated(cluster, folder / "config", **settings)
        self.map.agent.run = self.config.agent.run = self._run
        self.map.file.start()
        self.config.file.start()
        cluster.run(2)
        self.at_start, self.reloads = self.reloads, []

    def _run(self, argv, *, timeout, stdin=b""):
        if argv[0] == "check":
            return self.check()
        self.timeout = timeout
        both = (self.config, self.map)
        self.reloads.append([each.content and each.content.split()[-1] for each in both])
        return self.reload()

    def exit_soon(self, status):
        return deferLater(self.map.agent.reactor, 0, exited, status)

    def change(self, line):
        self.map.change(line)
        self.config.change(line)


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(1)


@pytest.mark.parametrize("wait", [0, 0.5, 3])
def test_files_that_are_both_due_get_one_reload_after_both_are_written(cluster, tmp_path, wait):
    files = Files(cluster, tmp_path, wait=wait, reload_timeout=50)
    files.change("a")
    cluster.run(wait + 1.01)
    assert files.reloads == [["a", "a"]]
    cluster.run(100)
    assert (files.at_start, files.reloads, files.timeout) == ([["n1", "n1"]], [["a", "a"]], 50)
    assert files.map.others == files.config.others == set()


def test_a_file_with_a_long_wait_is_written_for_the_reload_of_another(cluster, tmp_path):
    files = Files(cluster, tmp_path, wait=25, wait_max=120)
    files.change("a")
    cluster.run(1.51)
    assert files.reloads == [["a", "a"]]
    files.config.change("b")  # by itself, it still waits
    cluster.run(25.9)
    assert len(files.reloads) == 1
    cluster.run(0.2)
    assert files.reloads == [["a", "a"], ["b", "a"]]


def test_a_file_with_a_long_wait_is_not_hurried_by_another_command(cluster, tmp_path):
    files = Files(cluster, tmp_path, wait=25, wait_max=120, reload=("another",))
    files.change("a")
    cluster.run(20)
    assert files.reloads == [["n1", "a"]]


@pytest.mark.slow
def test_no_reload_waits_for_the_next_attempt_of_a_file_with_a_long_wait(cluster, tmp_path):
    files = Files(cluster, tmp_path, wait=100, wait_max=120)
    files.check = lambda: files.exit_soon(1)
    files.change("a")
    cluster.run(1)
    files.map.settle("b")
    assert files.reloads == [["n1", "a"], ["n1", "b"]]


def test_a_file_with_a_long_wait_that_hangs_delays_a_reload_like_any_other(cluster, tmp_path):
    files = Files(cluster, tmp_path, wait=25, wait_max=120)
    files.check = lambda: deferLater(files.map.agent.reactor, 40, exited)
    files.change("a")
    cluster.run(11)
    files.change("b")
    cluster.run(15.6)
    assert files.reloads == [["n1", "a"], ["n1", "b"]]


def test_a_file_does_not_wait_for_one_that_is_not_due(cluster, tmp_path):
    files = Files(cluster, tmp_path)
    files.map.settle("a")
    assert files.reloads == [["n1", "a"]]


def test_a_file_does_not_wait_for_one_with_another_command(cluster, tmp_path):
    files = Files(cluster, tmp_path, reload=("another",))
    files.change("a")
    cluster.run(2)
    assert files.reloads == [["n1", "a"], ["a", "a"]]


@pytest.mark.slow
def test_a_file_that_its_check_refuses_holds_nothing_back(cluster, tmp_path):
    files = Files(cluster, tmp_path)
    files.check = lambda: deferLater(files.map.agent.reactor, 1, exited, 1)
    files.change("a")
    cluster.run(1.51)
    files.map.settle("b")  # while the other waits for its next attempt
    assert files.reloads == [["n1", "a"], ["n1", "b"]]


def test_a_file_that_hangs_delays_reloads_only_until_it_is_overdue(cluster, tmp_path):
    files = Files(cluster, tmp_path)
    files.check = lambda: deferLater(files.map.agent.reactor, 40, exited)
    files.change("a")
    cluster.run(15.1)
    assert files.reloads == [["n1", "a"]]
    files.change("b")
    cluster.run(15.1)
    files.change("c")
    cluster.run(0.5)
    assert files.reloads == [["n1", "a"], ["n1", "b"], ["n1", "c"]]
    cluster.run(60)
    assert files.reloads[-1] == ["c", "c"]


def test_changes_that_keep_coming_delay_the_reload_by_wait_max_and_the_check(cluster, tmp_path):
    files = Files(cluster, tmp_path)
    files.map.change("a")
    for _ in range(61):
        files.config.change("b")
        cluster.run(0.1)
    assert files.reloads == [["b", "a"]]


def test_a_failed_reload_is_a_problem_of_both_and_is_repeated_once_for_both(cluster, tmp_path):
    files = Files(cluster, tmp_path)
    files.reload = lambda: files.exit_soon(1)
    files.change("a")
    cluster.run(1.6)
    assert sum("its reload failed" in each.cause for each in files.map.agent.problems()) == 2
    files.reload = lambda: files.exit_soon(0)
    cluster.run(100)
    assert (len(files.reloads), list(files.map.agent.problems())) == (2, [])


@pytest.mark.parametrize("name", ["map", "config"])
def test_the_stop_of_either_file_ends_the_wait(cluster, tmp_path, name):
    files = Files(cluster, tmp_path)
    files.change("a")
    cluster.run(1)  # the check of `config` is under way
    stopped = Deferred.fromCoroutine(getattr(files, name).file.stop())
    cluster.run(0.1)
    assert (stopped.called, files.reloads) == (name == "map", [["n1", "a"]])
    cluster.run(0.5)
    assert (stopped.called, files.reloads) == (True, [["n1", "a"], ["a", "a"]])


def test_a_file_whose_shared_reload_is_aborted_reloads_by_itself(cluster, tmp_path):
    files = Files(cluster, tmp_path)
    files.reload = Deferred
    files.change("a")
    cluster.run(2)
    files.reload = lambda: files.exit_soon(0)
    Deferred.fromCoroutine(files.map.file.stop()).addErrback(lambda _: None).cancel()
    cluster.run(2)
    assert files.reloads == [["a", "a"]] * 2
