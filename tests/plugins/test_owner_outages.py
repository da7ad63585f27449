"""A resource that runs nowhere is an outage, unless a person has taken it out."""

import pytest

from tests.plugins.resources import MAJORITY, NODES, Programs, table

pytestmark = pytest.mark.slow


def running(serf_cluster, **settings):
    programs = Programs(cluster := serf_cluster(3))
    programs.load("owner", {"db": table("db", **MAJORITY, **settings)})
    cluster.run(45)
    assert (programs.running, problems(cluster, "n1")) == ({"db@n1"}, [])
    return cluster, programs


def problems(cluster, node):
    found = cluster.plugin("owner", on=node).agent.problems()
    return [(it.kind, it.is_outage) for it in found if it.subject == "owner db"]


def test_a_start_that_keeps_failing_is_an_outage_until_it_succeeds(serf_cluster):
    cluster, programs = running(serf_cluster)
    programs.failing.add("+db@n2")
    with cluster.errors_allowed():
        cluster.unload("owner", on="n1")
        cluster.run(5)
        assert ("owner", False) in problems(cluster, "n2")
        cluster.run(5)
        assert ("owner", True) in problems(cluster, "n2")
        programs.failing.clear()
        cluster.run(10)
    assert ("owner", True) not in problems(cluster, "n2")


@pytest.mark.parametrize("change", ["gives up", "crashes", "reloads"])
def test_the_outage_goes_on_while_the_failing_holder_changes(serf_cluster, change):
    settings = {"give_up_after": "5s"} if change == "gives up" else {}
    cluster, programs = running(serf_cluster, **settings)

    def reporting(nodes):
        return [
            node for node in nodes if any(is_outage for _, is_outage in problems(cluster, node))
        ]

    def reload(timeout):
        things = {"db": table("db", **MAJORITY, **settings, timeout=timeout)}
        for node in NODES:
            cluster.reload("owner", on=node, things=things)

    programs.failing.update(f"+db@{node}" for node in NODES)
    with cluster.errors_allowed():
        reload("20s")
        cluster.run(40)
        nodes = list(NODES)
        if change == "crashes":
            programs.crash(nodes.pop(0))
        elif change == "reloads":
            reload("21s")
        for _ in range(150):
            cluster.run(0.5)
            assert reporting(nodes) == nodes
        programs.failing.clear()
        cluster.run(65)
    assert (len(programs.running), reporting(nodes)) == (1, [])


def test_a_stop_that_keeps_failing_on_a_standby_is_no_outage(serf_cluster):
    cluster, programs = running(serf_cluster)
    programs.failing.add("-db@n2")
    with cluster.errors_allowed():
        cluster.restart("n2")
        cluster.run(30)
        assert problems(cluster, "n2") == [("owner", False)]
        programs.failing.clear()


def test_a_resource_without_a_quorum_is_an_outage(serf_cluster):
    cluster, programs = running(serf_cluster)
    programs.crash("n1")
    programs.crash("n2")
    cluster.run(20)
    assert problems(cluster, "n3") == [("quorum", True)]


@pytest.mark.parametrize(("health", "is_outage"), [("maint", False), ("critical", True)])
def test_it_is_no_outage_if_all_candidates_are_in_maintenance(serf_cluster, health, is_outage):
    cluster, programs = running(serf_cluster, tags={"health": "(|passing)"})
    for node in NODES:
        cluster.update_tags(node, health="maint")
    cluster.run(15)
    cluster.update_tags("n3", health=health)
    cluster.run(1)
    assert (programs.running, problems(cluster, "n2")) == (set(), [("owner", is_outage)])


def test_the_wait_for_a_restart_becomes_an_outage_after_a_minute(serf_cluster):
    cluster, _ = running(serf_cluster, wait_for_restart="10m")
    cluster.stop("n1")
    cluster.run(55)
    assert problems(cluster, "n2") == [("owner", False)]
    cluster.run(10)
    assert problems(cluster, "n2") == [("owner", True)]
    cluster.restart("n1")
    cluster.run(5)
    assert problems(cluster, "n2") == []


class Bystander:
    def __init__(self, agent):
        self.agent = agent


class Pair:
    """n1 and n2 alone have the resource; n3 to n5 know nothing of it."""

    def __init__(self, serf_cluster, **settings):
        self.cluster = cluster = serf_cluster(5)
        cluster.load(Bystander, on=cluster.names)
        for node in "n1", "n2":
            cluster.update_tags(node, role="db")
        Programs(cluster).load("owner", {"db": table("db", **settings)}, on=["n1", "n2"])
        cluster.run(30)

    def agent(self, node):
        return self.cluster.plugin("bystander", on=node).agent

    def outages(self, seconds=5):
        """Return what `status -all` on n5 says about the resource after some seconds."""
        self.cluster.run(seconds)
        found = []
        self.agent("n5").cluster_status().addCallback(found.append)
        self.cluster.run(3)
        return [it.cause for it in found[0].problems if it.is_outage and it.subject == "owner db"]


DESERTED = ["owner db has no holder: its candidates have failed (n1, n2)"]


@pytest.mark.parametrize("tags", [{"role": "db"}, {}])
@pytest.mark.parametrize("how", ["fail", "stop"])
def test_other_members_report_a_resource_whose_candidates_have_all_failed(serf_cluster, tags, how):
    pair = Pair(serf_cluster, tags=tags)
    getattr(pair.cluster, how)("n1")
    assert pair.outages(20) == []
    getattr(pair.cluster, how)("n2")
    assert pair.outages(20) == DESERTED
    pair.cluster.restart("n2")
    pair.cluster.update_tags("n2", role="db")
    assert pair.outages(20) == []


def test_that_report_outlasts_restarts_and_ends_with_force_leave(serf_cluster):
    pair = Pair(serf_cluster, tags={"role": "db"})
    for node in "n1", "n2":
        pair.cluster.fail(node)
    for node in "n3", "n4", "n5":
        pair.cluster.restart(node)
    assert pair.outages(45) == DESERTED
    for node in "n1", "n2":
        pair.agent("n5").force_leave(node)
    assert pair.outages() == []


def test_lookouts_that_are_gone_are_replaced(serf_cluster):
    pair = Pair(serf_cluster, tags={"role": "db"})
    pair.cluster.leave("n3")
    pair.cluster.leave("n4")
    pair.cluster.join("n6")
    pair.cluster.run(10)
    for node in "n1", "n2":
        pair.cluster.fail(node)
    assert pair.outages() == DESERTED


@pytest.mark.parametrize("how", ["maintenance", "removal"])
def test_a_resource_that_a_person_has_taken_out_is_not_missed(serf_cluster, how):
    pair = Pair(serf_cluster, tags={"role": "db"})
    for node in "n1", "n2":
        if how == "removal":
            pair.cluster.unload("owner", on=node)
        else:
            pair.agent(node).registry.set_maintenance("", enable=True)
    pair.cluster.run(10)
    for node in "n1", "n2":
        pair.cluster.fail(node)
    assert pair.outages(45) == []


def test_a_candidate_that_has_no_lookouts_is_found_before_an_outage_is_reported(serf_cluster):
    """As one of 0.5.0 does, n5 holds the resource without having told anybody."""
    pair = Pair(serf_cluster)
    pair.agent("n5").resources._candidacy.stop()
    Programs(pair.cluster).load("owner", {"db": table("db")}, on=["n5"])
    for node in "n1", "n2":
        pair.cluster.fail(node)
    assert pair.outages(20) == []
