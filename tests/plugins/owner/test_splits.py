"""`repeat_gained`: the last `gained` after a split is that of the remaining holder."""

import pytest

from tests.plugins.owner.resources import Programs, table

pytestmark = pytest.mark.slow

PAIR = ["n1", "n2"]


def pair(serf_cluster, **settings):
    cluster = serf_cluster(2)
    programs = Programs(cluster)
    things = {"ip": table("ip", prefer=PAIR, **{"repeat_gained": True, **settings})}
    programs.load("owner", things, on=PAIR)
    cluster.run(60)
    assert programs.story() == "+ip@n1"
    return cluster, programs


@pytest.mark.parametrize(("repeats", "end"), [(True, " +ip@n1"), ("auto", " +ip@n1"), (False, "")])
def test_gained_runs_again_when_the_other_holder_has_stopped(serf_cluster, repeats, end):
    cluster, programs = pair(serf_cluster, repeat_gained=repeats)
    programs.seconds["-ip"] = 5
    with cluster.partition("n1"):
        cluster.run(20)
    cluster.run(60)
    assert programs.story() == f"+ip@n2 -ip@n2{end}"


def test_it_runs_again_if_the_other_holder_has_crashed_meanwhile(serf_cluster):
    cluster, programs = pair(serf_cluster)
    with cluster.simulation.partition({"n1"}):
        cluster.run(20)
        cluster.fail("n2")
    cluster.restart("n2")
    cluster.run(20)
    assert programs.story() == "+ip@n2 -ip@n2 +ip@n1"


def test_it_is_repeated_until_it_succeeds_and_no_follower_is_disturbed(serf_cluster):
    cluster, programs = pair(serf_cluster)
    programs.load("more", {"web": table("web", follows="ip", repeat_gained=False)}, on="n1")
    cluster.run(1)
    assert programs.story() == "+web@n1"
    programs.failing.add("+ip@n1")
    with cluster.errors_allowed():
        with cluster.partition("n1"):
            cluster.run(5)
        cluster.run(20)
        assert "ip: cannot be taken" in programs.problems("owner", "n1")[0]
        programs.failing.clear()
        cluster.run(40)
    assert programs.story() == "+ip@n2 -ip@n2 +ip@n1"
    assert programs.problems("owner", "n1") == []


def test_a_handover_repeats_nothing(serf_cluster):
    cluster, programs = pair(serf_cluster)
    cluster.plugin("owner").agent.resources.move("ip", "n2")
    cluster.run(30)
    assert programs.story() == "-ip@n1 +ip@n2"


def test_by_default_a_standby_that_restarts_crashes_or_falls_silent_repeats_nothing(serf_cluster):
    cluster, programs = pair(serf_cluster, repeat_gained="auto")
    cluster.restart("n2")
    cluster.run(30)
    cluster.fail("n2")
    cluster.restart("n2")
    cluster.run(30)
    with cluster.simulation.partition({"n1"}):
        cluster.run(3)
    cluster.run(30)
    assert programs.story() == ""
