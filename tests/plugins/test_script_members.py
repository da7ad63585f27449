"""The plugin `script` keeps each member's changes in order, and takes part in `resync_members`."""

import pytest

from serfd.events import MemberEventKind
from tests.plugins.test_script import Running, member

LEAVE, FAILED = MemberEventKind.LEAVE, MemberEventKind.FAILED
PAIR = "member-join=add", "member-leave,member-failed=remove"


def test_a_return_does_not_overtake_a_leave_that_waits():
    plugin = Running(*PAIR)
    plugin.happen(LEAVE, member("a"))
    plugin.happen(LEAVE, member("b"))
    plugin.join(member("b"))
    assert plugin.running == ["remove a"]
    plugin.end("remove")
    assert plugin.running == ["remove b"]
    plugin.end("remove")
    assert plugin.running == ["add b"]
    plugin.happen(FAILED, member("b"))
    assert plugin.running == ["add b"]
    plugin.end("add")
    assert plugin.running == ["remove b"]


def test_a_slow_handler_delays_neither_other_members_nor_user_events():
    plugin = Running(*PAIR, "user=deploy")
    plugin.happen(LEAVE, member("a"))
    plugin.join(member("b"))
    plugin.user("deploy", b"v1")
    assert plugin.running == ["remove a", "add b", "deploy v1"]


def test_a_handler_that_gets_both_changes_neither_waits_nor_holds_up():
    slow_log = Running(*PAIR, "log")
    slow_log.join(member("a"))
    slow_log.end("add")
    slow_log.happen(LEAVE, member("a"))
    assert slow_log.running == ["log a", "remove a"]
    slow_add = Running("log", *PAIR)
    slow_add.join(member("a"))
    slow_add.end("log")
    slow_add.happen(LEAVE, member("a"))
    assert slow_add.running == ["add a", "log a"]


def test_a_run_that_was_dropped_holds_up_nothing():
    plugin = Running(*PAIR, queue=1)
    for name in "abc":
        plugin.happen(LEAVE, member(name))
        if name == "b":
            plugin.join(member("b"))
    assert plugin.running == ["remove a", "add b"]


class Balancer:
    """A pair of real scripts that keep a file for each backend, and one that pages somebody."""

    def __init__(self, folder):
        (folder / "backends").mkdir()
        self.folder, self.broken = folder, folder / "broken"
        each = f"cd {folder}; test ! -e broken && cut -f1 | (cd backends; xargs "
        self.handlers = [
            f"member-join={each}touch)",
            f"member-leave,member-failed={each}rm -f)",
            f"member-failed=cut -f1 >> {folder}/pages",
        ]

    @property
    def names(self):
        return sorted(each.name for each in (self.folder / "backends").iterdir())

    def lines(self, file):
        return sorted((self.folder / file).read_text().split())


@pytest.fixture
def balancer(tmp_path):
    return Balancer(tmp_path)


@pytest.mark.parametrize("own_process", [False, True])
def test_only_the_script_that_has_failed_is_repeated(serf_cluster, balancer, own_process):
    cluster = serf_cluster(3)
    cluster.load("script", handlers=balancer.handlers, resync_members=True, own_process=own_process)
    assert balancer.names == ["n1", "n2", "n3"]
    balancer.broken.touch()
    with cluster.errors_allowed():
        cluster.fail("n3")
        cluster.run(10)
        assert "has a hook that keeps failing: script" in cluster.problems()[0].cause
    balancer.broken.unlink()
    cluster.run(30)
    assert (balancer.names, balancer.lines("pages")) == (["n1", "n2"], ["n3"])
    assert cluster.problems() == []


def test_a_failed_script_is_repeated_after_a_restart(serf_cluster, balancer):
    cluster = serf_cluster(3)
    cluster.load("script", handlers=balancer.handlers, resync_members=True)
    balancer.broken.touch()
    with cluster.errors_allowed():
        cluster.leave("n3")
        cluster.stop("n1")
    balancer.broken.unlink()
    cluster.restart("n1")
    cluster.run(2)
    assert balancer.names == ["n1", "n2"]


def test_a_handler_that_a_reload_adds_gets_all_members_and_no_other_runs(serf_cluster, balancer):
    cluster = serf_cluster(3)
    old, new = (f"member-join=cut -f1 >> {balancer.folder}/{file}" for file in ("old", "new"))
    cluster.load("script", handlers=[old], resync_members=True)
    cluster.reload(handlers=[new, old], resync_members=True)
    assert balancer.lines("old") == balancer.lines("new") == ["n1", "n2", "n3"]
