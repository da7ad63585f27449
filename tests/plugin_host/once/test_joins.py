"""With `once`, a join is reported only for a host that was away."""

from math import inf

import pytest

from serfd.agent.outages.outages import Outages
from tests.plugin_host.once.desk import Desk

pytestmark = pytest.mark.slow
PAGERS = ["n2", "n3"]


@pytest.fixture
def desk():
    return Desk()


@pytest.fixture
def cluster(serf_cluster, desk, tmp_path):
    cluster = serf_cluster(3, state_dir=str(tmp_path / "state"))
    cluster.load(desk.plugin, on=PAGERS, once=True)
    cluster.run(5)
    return cluster


def restart_pagers(cluster):
    """Let the members with the plugin meet each other before any other."""
    for name in PAGERS:
        cluster.stop(name)
    with cluster.simulation.partition(PAGERS):
        for name in PAGERS:
            cluster.restart(name)


def meet(cluster, name):
    cluster.simulation.join("n2", name)
    cluster.run(10)


def test_members_that_restart_together_report_no_host_that_has_stayed(cluster, desk):
    restart_pagers(cluster)
    meet(cluster, "n1")
    assert "join n1" not in desk.tickets


@pytest.mark.parametrize(("has_tried", "joins"), [(False, 0), (True, 1)])
def test_without_a_memory_the_hosts_of_the_first_join_are_no_news(
    cluster, desk, monkeypatch, has_tried, joins
):
    monkeypatch.setattr(Outages, "absentees", lambda _: [])
    monkeypatch.setattr(Outages, "missing_members", lambda _: [])
    restart_pagers(cluster)
    for name in PAGERS:
        cluster._hosts[name].daemon.agent.seeds_tried_at = -inf if has_tried else inf
    meet(cluster, "n1")
    assert desk.tickets.count("join n1") == joins


def test_they_report_the_return_of_a_host_that_had_failed(cluster, desk):
    cluster.fail("n1")
    cluster.run(5)
    restart_pagers(cluster)
    cluster.restart("n1")
    cluster.run(10)
    assert [it for it in desk.tickets if it.endswith("n1")] == ["failed n1", "join n1"]


def test_they_report_a_new_host(cluster, desk):
    restart_pagers(cluster)
    meet(cluster, "n1")
    cluster.join("n4")
    cluster.run(10)
    assert desk.tickets.count("join n4") == 1


@pytest.mark.parametrize(("seconds", "new_address"), [(40, False), (0, True)])
def test_they_report_a_host_that_returns_late_or_has_moved(cluster, desk, seconds, new_address):
    for name in *PAGERS, "n1":
        cluster.stop(name)
    for name in PAGERS:
        cluster.restart(name)
    cluster.run(seconds)
    cluster.restart("n1", new_address=new_address)
    cluster.run(10)
    assert desk.tickets.count("join n1") == 1


def test_a_member_that_has_restarted_stands_in_for_one_that_has_seen_the_host_return(cluster, desk):
    cluster.run(60)
    cluster.stop("n2")
    cluster.fail("n1")
    cluster.run(70)
    cluster.restart("n2")
    desk.errors = {"n3": OSError("down")}
    with cluster.errors_allowed():
        cluster.restart("n1")
        cluster.run(10)
    assert [it for it in desk.tickets if it.endswith("n1")] == ["failed n1", "join n1"]
