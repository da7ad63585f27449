"""With `once`, a leave neither repeats a call nor lets an older event run last."""

import pytest
from twisted.internet.defer import Deferred

from serfd.events import Status
from serfd.hooks import hookimpl
from tests.plugin_host.once.site import Site

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(2)
    with cluster.errors_allowed():
        yield cluster
        cluster.run(1)


def leave(cluster, name, **how):
    """Begin a leave, and return its Deferred."""
    return cluster._hosts[name].daemon.leave(**how)


def has_left(cluster, name, seen_by):
    return cluster.simulation.processes[seen_by].node.member(name).status is Status.LEFT


@pytest.mark.parametrize(("seconds", "outwaits_calls"), [(10, False), (100, True)])
def test_a_leave_waits_for_the_running_call(cluster, seconds, outwaits_calls):
    site = Site(cluster, hook_timeout="5m")
    site.slow = {"v1"}
    site.send("v1")
    site.send("v2")
    leave(cluster, "n1", outwaits_calls=outwaits_calls)
    site.wait(seconds)
    assert not has_left(cluster, "n1", seen_by="n2")
    site.slow.clear()
    site.wait(3)
    assert has_left(cluster, "n1", seen_by="n2")
    assert (site.calls, site.listed("n1")) == (["n1:v1", "n2:v2"], {})


@pytest.mark.parametrize(("seconds", "outwaits_calls"), [(15, False), (40, True)])
def test_a_call_that_hangs_delays_a_leave_only_for_its_time(cluster, seconds, outwaits_calls):
    site = Site(cluster, hook_timeout="40s")
    site.slow = {"v1"}
    site.send("v1")
    leave(cluster, "n1", outwaits_calls=outwaits_calls)
    site.wait(seconds + 2)
    site.slow.clear()
    assert has_left(cluster, "n1", seen_by="n2")


def test_a_second_leave_ends_the_wait(cluster):
    site = Site(cluster, hook_timeout="5m")
    site.slow = {"v1"}
    site.send("v1")
    leave(cluster, "n1", outwaits_calls=True)
    site.wait(3)
    leave(cluster, "n1").addErrback(lambda _: None)
    site.wait(2)
    site.slow.clear()
    assert has_left(cluster, "n1", seen_by="n2")


@pytest.mark.parametrize(("hosts", "chosen"), [(["n1"], ()), (["n1", "n2"], ("n1",))])
def test_a_leave_does_not_wait_for_a_call_that_nobody_would_repeat(cluster, hosts, chosen):
    """The call may itself be waiting for the leave."""
    site = Site(cluster, on=hosts)
    site.slow = {"retire"}
    site.send("retire", *chosen)
    leave(cluster, "n1", outwaits_calls=True)
    site.wait(2)
    site.slow.clear()
    assert (site.calls, has_left(cluster, "n1", seen_by="n2")) == (["n1:retire"], True)


def test_the_events_for_a_leaving_member_alone_still_run_in_their_turn(cluster):
    site = Site(cluster)
    site.slow = {"v1"}
    site.send("v1", "n2")
    site.send("v2", "n2")
    site.send("v3")
    leave(cluster, "n2")
    site.wait(5)
    site.slow.clear()
    site.wait(5)
    assert site.calls == ["n2:v1", "n2:v2", "n1:v3"]
    assert has_left(cluster, "n2", seen_by="n1")


def leave_behind_an_event_that_has_failed_elsewhere(cluster, **table):
    site = Site(cluster, hook_timeout="5m", **table)
    site.slow, site.broken = {"backup"}, {"n1:backup", "n1:stop"}
    for name in "backup", "stop", "start":
        site.send(name, name=name)
    leave(cluster, "n2")
    site.wait(25)
    site.slow.clear()
    site.wait(5)
    assert site.calls[-2:] == ["n1:stop", "n1:start"]
    return site


def test_a_member_that_has_left_lists_an_event_instead_of_running_it_last(cluster):
    site = leave_behind_an_event_that_has_failed_elsewhere(cluster)
    assert "this member has left" in site.listed("n2")["stop"]


def test_a_durable_member_that_has_left_keeps_such_an_event(cluster):
    site = leave_behind_an_event_that_has_failed_elsewhere(cluster, durable=True)
    stopped = Deferred.fromCoroutine(cluster._hosts["n2"].daemon.stop())
    site.wait(2)
    assert stopped.called
    assert "2 waiting events are kept" in cluster.log


def test_a_leave_that_another_plugin_delays_holds_no_event_back(cluster):
    class Handover:
        @hookimpl
        async def leaving(self, agent):
            await agent.sleep(14)

    cluster.load(Handover, on="n2")
    site = Site(cluster, durable=True)
    site.broken = {"n1:v1"}
    site.send("v0")
    leave(cluster, "n2")
    site.send("v1")
    site.send("v2", wait=5)
    assert (site.calls[1:], has_left(cluster, "n2", seen_by="n1")) == (["n1:v1", "n1:v2"], False)


def test_members_that_leave_together_run_no_event_twice(cluster):
    site = Site(cluster)
    site.slow = {"v1", "v2"}
    site.send("v1")
    site.send("v2")
    leave(cluster, "n1")
    leave(cluster, "n2")
    site.wait(3)
    site.slow.remove("v1")
    site.wait(5)
    site.slow.clear()
    site.wait(5)
    assert site.calls == ["n1:v1", "n1:v2"]
