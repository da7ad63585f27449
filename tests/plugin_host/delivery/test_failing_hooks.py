"""A hook that fails is a problem of its own, and each hook call is logged at DEBUG."""

import logging
from itertools import pairwise

import pytest

from serfd.hooks import hookimpl
from serfd.plugin_host.delivery.log_readers import is_read
from serfd.system.logs.ring import LogRing


class Pager:
    is_broken = True

    @hookimpl
    def member_join(self):
        pass

    @hookimpl
    def member_failed(self):
        if self.is_broken:
            raise OSError("the token is refused")


@pytest.mark.parametrize("own_process", [False, True])
def test_the_success_of_another_hook_does_not_hide_the_failures(serf_cluster, own_process):
    cluster = serf_cluster(3)
    pager = cluster.load(Pager, own_process=own_process)
    with cluster.errors_allowed():
        for _ in range(3):
            cluster.fail("n3")
            cluster.restart("n3")
            (problem,) = [each for each in cluster.problems() if each.kind == "plugin"]
            assert (problem.subject, problem.severity) == ("pager member-failed", "warning")
    assert "member_failed('n3'): OSError: the token is refused" in problem.cause
    assert cluster.stats().state == "running"  # `serfctl reload` fails for a failing plugin
    assert "pausing for" not in cluster.log
    pager.is_broken = False
    cluster.fail("n3")
    assert not [each for each in cluster.problems() if each.kind == "plugin"]


class Roster:
    is_down = False

    @hookimpl
    def member_join(self):
        if self.is_down:
            raise OSError("the list is down")

    @hookimpl
    def member_failed(self):
        self.member_join()

    @hookimpl
    def member_leave(self):
        self.member_join()


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("end", ["fail", "leave"])
def test_the_warning_ends_when_resync_has_no_call_left_to_repeat(serf_cluster, own_process, end):
    cluster = serf_cluster(3)
    roster = cluster.load(Roster, own_process=own_process, resync_members=True)
    roster.is_down = True
    with cluster.errors_allowed():
        getattr(cluster, end)("n3")
        cluster.run(30)
        assert "keeps failing" in cluster.problems()[0].cause
        cluster.restart("n3")
        cluster.run(30)
        assert "keeps failing" in cluster.problems()[0].cause
    roster.is_down = False
    cluster.run(120)
    assert cluster.problems() == []


@pytest.mark.parametrize("own_process", [False, True])
def test_a_reload_repairs_nothing_and_so_ends_no_warning(serf_cluster, own_process):
    cluster = serf_cluster(3)
    pager = cluster.load(Pager, own_process=own_process)
    with cluster.errors_allowed():
        for _ in range(3):
            cluster.fail("n3")
            cluster.restart("n3")
    (problem,) = cluster.problems()
    assert "serfctl reload" not in problem.remedy
    assert cluster.reload() is pager
    assert cluster.problems() == [problem]


def test_a_reload_keeps_the_warning_while_resync_repeats_the_call(serf_cluster):
    cluster = serf_cluster(3)
    cluster.load(Roster, resync_members=True).is_down = True
    with cluster.errors_allowed():
        cluster.fail("n3")
        cluster.run(30)
        cluster.reload()
    assert "keeps failing: member_failed('n3')" in cluster.problems()[0].cause


class Orders:
    def __init__(self, agent):
        self.clock = agent.reactor
        self.called_at = {}

    @hookimpl
    def user_event(self, event):
        self.called_at[event.name] = self.clock.seconds()
        if event.name != "good":
            raise OSError("the database is down")


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("table", [{}, {"durable": True}, {"durable": False}], ids=str)
def test_a_plugin_that_fails_for_ten_events_gets_the_eleventh(serf_cluster, own_process, table):
    cluster = serf_cluster(1)
    orders = cluster.load(Orders, own_process=own_process, **table)
    names = [*"0123456789", "good"]
    with cluster.errors_allowed():
        for name in names:
            cluster.simulation.user_event("n1", name, b"", coalesce=False)
        cluster.run(200)
    assert list(orders.called_at) == names
    pauses = [round(then - first) for first, then in pairwise(orders.called_at.values())]
    assert pauses == [0, 0, 1, 2, 4, 8, 16, 32, 60, 60]
    assert cluster.stats().state == "running"


def test_events_that_come_while_the_disk_syncs_begin_no_new_pause(serf_cluster):
    cluster = serf_cluster(1)
    orders = cluster.load(Orders)
    cluster._hosts["n1"].daemon.machine.latency = lambda: 0.04
    with cluster.errors_allowed():
        for number in range(200):
            name = str(number) if number < 4 else "good"
            cluster.simulation.user_event("n1", name, b"", coalesce=False)
            cluster.run(0.03)
    assert orders.called_at["3"] - orders.called_at["2"] < 1.5
    assert "good" in orders.called_at


def test_an_event_that_comes_after_the_pause_does_not_wait(serf_cluster):
    cluster = serf_cluster(1)
    orders = cluster.load(Orders)
    with cluster.errors_allowed():
        cluster.user_event("bad", times=6)
    cluster.run(8)
    sent_at = cluster.now
    cluster.user_event("good")
    assert orders.called_at["good"] - sent_at < 1


@pytest.mark.parametrize("own_process", [False, True])
def test_each_call_of_a_hook_that_the_plugin_has_is_logged(serf_cluster, own_process, caplog):
    caplog.set_level(logging.DEBUG, "serfd.hooks_called")
    cluster = serf_cluster(2)
    cluster.load(Pager, own_process=own_process, resync_members=False)
    cluster.join("n3")
    cluster.leave("n3")
    calls = [each.getMessage() for each in caplog.records if each.name == "serfd.hooks_called"]
    assert calls == ["plugin pager: calling member_join('n3')"]


def test_a_level_that_only_the_ring_keeps_is_not_read():
    logger = logging.Logger("daemon")
    ring, console = LogRing(), logging.NullHandler(logging.INFO)
    logger.handlers = [ring, console]
    assert (is_read(logger, logging.DEBUG), is_read(logger, logging.INFO)) == (False, True)
    detach = ring.attach(logging.DEBUG, print)
    assert is_read(logger, logging.DEBUG)
    detach()
    assert not is_read(logger, logging.DEBUG)
