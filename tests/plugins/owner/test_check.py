"""A resource that does not work on its holder: `check`, and required checks that exit with 1."""

import math
from itertools import pairwise

import pytest

from serfd.config.load import convert
from serfd.config.services import ServiceSettings
from serfd.features.failover.resources.groups import Groups
from serfd.features.services.feature import ServicesFeature
from tests.plugins.owner.resources import MAJORITY, NODES, Programs, table

pytestmark = pytest.mark.slow

either_way = pytest.mark.parametrize(
    "voting", [MAJORITY, {"prefer": NODES}], ids=["quorum", "none"]
)
either_part = pytest.mark.parametrize(
    ("dead", "voting"), [("db", {"prefer": NODES}), ("ip", MAJORITY)], ids=["leader", "follower"]
)
FAILS = "owner db fails its check: ? ...: exit status 1"


def checked(name, **settings):
    return table(name, check=["?", name], **settings)


@pytest.fixture
def start(serf_cluster):
    """Return a function that loads resources; then n1 holds them, and its checks have just run."""
    cluster = serf_cluster(3)

    def start(**things):
        programs = Programs(cluster)
        programs.load("owner", things)
        cluster.run(30)
        assert programs.running == {f"{name}@n1" for name in things}
        programs.calls.clear()
        programs.run_until(lambda: programs.calls)
        programs.story()
        programs.calls.clear()
        return cluster, programs

    with cluster.errors_allowed():
        yield start


@either_way
def test_only_the_holder_checks_and_two_failures_in_a_row_do_nothing(start, voting):
    cluster, programs = start(db=checked("db", give_up_after="1s", **voting))
    cluster.run(1)
    for _ in range(3):
        programs.failing = {"?db@n1"}
        cluster.run(20)
        assert programs.problems("owner", "n1") == []
        programs.failing = set()
        cluster.run(10)
    assert programs.calls == ["?db@n1"] * 9


@either_part
def test_three_failures_repeat_gained_ever_less_often_and_stop_nothing(start, voting, dead):
    things = {"db": table("db", **voting), "ip": table("ip", follows="db")}
    cluster, programs = start(**things | {dead: things[dead] | {"check": ["?", dead]}})
    programs.failing = {f"?{dead}@n1"}
    cluster.run(220)
    times = [at for _, at in programs.ended]
    assert [round(b - a) for a, b in pairwise(times)] == [1, 2, 4, 8, 16, 32, 60, 60]
    assert set(programs.story().split()) == {f"+{dead}@n1"}
    assert programs.problems("owner", "n1") == [FAILS.replace("db", dead)]
    programs.failing = set()
    cluster.run(11)
    assert (programs.story(), programs.problems("owner", "n1")) == ("", [])


@either_part
def test_give_up_after_moves_the_group_although_gained_succeeds(start, voting, dead):
    leader = checked("db", give_up_after="40s", **voting)
    cluster, programs = start(db=leader, ip=checked("ip", follows="db"))
    programs.failing = {f"?{dead}@n1"}
    cluster.run(68)
    assert set(programs.story().split()) == {f"+{dead}@n1"}
    cluster.run(90)
    assert programs.story() == "-ip@n1 -db@n1 +db@n2 +ip@n2"
    assert programs.problems("owner", "n1") == programs.overlaps == []


def test_a_check_that_passes_ends_the_count_of_give_up_after(start):
    cluster, programs = start(db=checked("db", give_up_after="40s", **MAJORITY))
    for _ in range(2):
        programs.failing = {"?db@n1"}
        cluster.run(50)
        programs.failing = set()
        cluster.run(25)
    assert set(programs.story().split()) == {"+db@n1"}


def test_a_start_that_never_passes_its_check_counts_from_its_beginning(start):
    cluster, programs = start(db=checked("db", give_up_after="40s", **MAJORITY))
    programs.failing = {"?db@n2"}
    cluster.leave("n1")
    cluster.run(50)
    assert programs.running == {"db@n3"}


def test_a_repeated_start_that_fails_is_retried_until_the_check_passes_again(start):
    cluster, programs = start(db=checked("db", **MAJORITY))
    programs.failing = {"?db@n1", "+db@n1"}
    cluster.run(100)
    assert programs.calls.count("+db@n1") == 7
    assert FAILS in programs.problems("owner", "n1")
    programs.failing = set()
    cluster.run(100)
    assert (programs.story(), programs.problems("owner", "n1")) == ("+db@n1", [])


def test_a_check_that_hangs_fails_and_delays_no_handover(start):
    cluster, programs = start(db=checked("db", **MAJORITY))
    programs.seconds["?db@n1"] = math.inf
    cluster.run(125)
    assert programs.problems("owner", "n1") == [
        "owner db fails its check: ? ...: not finished after 30 s"
    ]
    programs.story()
    began = cluster.now
    cluster.leave("n1")
    assert [step for step, at in programs.ended if at < began + 2] == ["-db@n1", "+db@n2"]


@pytest.mark.parametrize("cut_at", [28, 29.9, 31])
def test_a_slow_repetition_on_a_holder_that_is_cut_off_overlaps_with_no_other(start, cut_at):
    cluster, programs = start(db=checked("db", **MAJORITY))
    programs.failing, programs.seconds["+db@n1"] = {"?db@n1"}, 25
    cluster.run(cut_at)
    simulation = cluster.simulation
    with simulation.cut(["n1"], ["n2", "n3"]), simulation.cut(["n2", "n3"], ["n1"]):
        cluster.run(60)
        assert (programs.running, programs.overlaps) == ({"db@n2"}, [])


def test_a_move_during_a_repeated_start_does_not_make_its_stop_count_as_stuck(start):
    cluster, programs = start(db=checked("db", **MAJORITY))
    programs.failing = {"?db@n1"}
    programs.seconds |= {"+db@n1": 5, "-db@n1": 5}
    cluster.run(31)
    agent = cluster.plugin("owner").agent
    agent.resources.move("owner:db", "n2")
    programs.run_until(lambda: "-db@n1" in programs.calls)
    (resource,) = agent.shared(Groups).resources
    assert resource._holders[0].stuck_for == 0
    cluster.run(6)
    assert programs.story() == "+db@n1 -db@n1 +db@n2"


# A required check that exits with 1


@pytest.mark.parametrize("of", ["member", "service"])
def test_a_silent_exit_status_of_1_moves_the_resource(serf_cluster, tmp_path, of):
    cluster = serf_cluster(2)
    programs, nodes = Programs(cluster), ["n1", "n2"]
    programs.load("owner", {"ip": table("ip", requires=["proxy"], prefer=nodes)}, on=nodes)
    for node in nodes:
        (tmp_path / node).write_text("true")
        check = {"command": ["sh", str(tmp_path / node)], "interval": "2s", "failures": 1}
        if of == "service" and node == "n1":
            registry = ServicesFeature.of(cluster.plugin("owner", on=node).agent._agent).registry
            registry.prepare({"proxy": convert({"check": check}, ServiceSettings)})()
        else:
            cluster.load("health", on=node, hold="0s", checks={"proxy": check})
    cluster.run(15)

    (tmp_path / "n1").write_text("echo 'WARNING - busy'; exit 1")
    cluster.run(8)
    assert programs.running == {"ip@n1"}
    (warning,) = cluster.problems()
    assert (warning.cause.endswith("warns: WARNING - busy"), warning.is_outage) == (True, False)

    (tmp_path / "n1").write_text("echo 'no process found' >&2; exit 1")
    cluster.run(8)
    assert programs.running == {"ip@n2"}
