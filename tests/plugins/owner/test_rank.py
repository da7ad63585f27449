"""`rank`: a program says who takes over."""

import math

import pytest

from serfd.features.services.checks.verdict import Health
from tests.plugins.owner.resources import MAJORITY, NODES, Programs, table

pytestmark = pytest.mark.slow

FAILOVER = 7.5
"""Seconds from a crash until the next member has the lease."""


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(3)


@pytest.fixture
def programs(cluster):
    made = Programs(cluster)
    with cluster.errors_allowed():
        yield made
    assert made.overlaps == []


class Bystander:
    def __init__(self, agent):
        self.agent = agent


def score(programs, **scores):
    programs.outputs |= {f"?db@{node}": f"{each}\n" for node, each in scores.items()}


def ranked(cluster, programs, on=NODES, **settings):
    """Let n1 hold; n2 is next in line."""
    score(programs, **dict.fromkeys(on, 0))
    things = {"db": table("db", rank=["?", "db"], **{**MAJORITY, **settings})}
    programs.load("owner", things, on=on)
    cluster.run(15)
    assert programs.story() == "+db@n1"


@pytest.mark.parametrize(
    ("quorum", "n2", "n3", "best"),
    [(2, 10, 9, "n2"), (2, 5, 5, "n2"), (0, -2, -1.5, "n3"), (2, 2**64, 2**64 + 1, "n3")],
)
def test_only_the_candidate_with_the_highest_score_starts(cluster, programs, quorum, n2, n3, best):
    ranked(cluster, programs, quorum=quorum)
    score(programs, n2=n2, n3=n3)
    cluster.stop("n1")
    cluster.run(0.4)
    assert programs.story() == f"-db@n1 +db@{best}"


@pytest.mark.parametrize("quorum", [2, 0])
@pytest.mark.parametrize("is_first_drained", [False, True], ids=["all unfit", "fit but drained"])
def test_scores_also_decide_among_candidates_that_are_unfit(
    cluster, programs, quorum, is_first_drained
):
    """A check that passes only on the holder makes all of them unfit after a power cut."""
    cluster.load("health", on=NODES, checks={"primary": {"ttl": "1h"}}, hold="0s")
    score(programs, n1=1, n2=2, n3=3)
    if is_first_drained:
        agent = cluster.load(Bystander, on=["n1"])[0].agent
        agent.resources.set_drained(is_drained=True)
        agent.registry.node_checks("health").report("primary", Health.PASSING)
    settings = {**MAJORITY, "quorum": quorum, "rank": ["?", "db"], "requires": ["primary"]}
    programs.load("owner", {"db": table("db", **settings)})
    cluster.run(60)
    assert programs.story() == "+db@n3"


def test_scores_are_taken_after_the_last_holder_has_stopped(cluster, programs):
    ranked(cluster, programs)
    score(programs, n2=2, n3=1)
    programs.seconds["-db@n1"] = 2.9
    programs.calls.clear()
    with cluster.simulation.partition({"n1"}):
        programs.run_until(lambda: "db@n1" not in programs.running)
        assert programs.calls == ["-db@n1"]
        score(programs, n3=3)
        cluster.run(1)
    assert programs.story() == "-db@n1 +db@n3"


def test_the_dead_holder_is_not_waited_for(cluster, programs):
    ranked(cluster, programs, lease="1s", allowance="0s", rank_timeout="1m")
    score(programs, n3=1)
    programs.crash("n1")
    cluster.run(2)
    assert programs.story() == "+db@n3"


def test_a_slow_program_is_waited_for_and_runs_once(cluster, programs):
    ranked(cluster, programs)
    score(programs, n3=1)
    programs.seconds["?db@n3"] = 1.9
    programs.calls.clear()
    programs.crash("n1")
    cluster.run(FAILOVER + 2.5)
    assert sorted(programs.calls) == ["+db@n3", "?db@n2", "?db@n3"]


@pytest.mark.parametrize(
    ("fault", "broken", "best"),
    [
        ("hangs", "n2", "n3"),
        ("hangs", "n2 n3", "n2"),
        ("fails", "n3", "n2"),
        ("nan", "n2", "n3"),
        ("9" * 65, "n3", "n2"),
    ],
)
def test_a_candidate_without_a_score_comes_last(cluster, programs, fault, broken, best):
    ranked(cluster, programs)
    score(programs, n2=-5, n3=-5)
    for node in broken.split():
        score(programs, **{node: 7 if fault in ("fails", "hangs") else fault})
        programs.seconds[f"?db@{node}"] = math.inf if fault == "hangs" else 0
        programs.failing |= {f"?db@{node}"} if fault == "fails" else set()
    cluster.stop("n1")
    cluster.run(2.4)
    assert programs.story() == f"-db@n1 +db@{best}"
    assert "db: rank has failed" in cluster.log


def test_a_higher_score_does_not_disturb_a_holder_nor_does_a_preferred_member(cluster, programs):
    ranked(cluster, programs)
    score(programs, n3=1)
    cluster.stop("n1")
    cluster.run(1)
    score(programs, n1=9, n2=9)
    cluster.restart("n1")
    cluster.run(60)
    assert programs.story() == "-db@n1 +db@n3"


def test_a_move_is_obeyed_whatever_the_scores(cluster, programs):
    ranked(cluster, programs)
    score(programs, n1=9)
    cluster.plugin("owner").agent.resources.move("db", "n3")
    cluster.run(20)
    assert programs.story() == "-db@n1 +db@n3"


def test_the_second_best_takes_over_if_the_best_dies_after_it_has_answered(serf_cluster):
    cluster = serf_cluster(5)
    programs = Programs(cluster)
    ranked(cluster, programs, on=cluster.names, quorum="majority of 5")
    score(programs, n4=1, n5=2)
    programs.seconds["?db@n3"] = 1.5
    cluster.stop("n1")
    programs.crash("n5")
    cluster.run(4)
    assert programs.story() == "-db@n1 +db@n4"
    assert "db: n5 has not taken over" in cluster.log


def test_a_winner_that_is_cut_off_while_it_compares_is_waited_for(cluster, programs):
    ranked(cluster, programs, tags={"health": ""})
    programs.seconds |= {"?db": 1.5, "+db@n2": 25}
    programs.calls.clear()
    cluster.update_tags("n1", health="critical")
    programs.run_until(lambda: "?db@n2" in programs.calls)
    cluster.run(0.5)
    with cluster.simulation.partition({"n2"}):
        cluster.run(45)
    assert programs.story() == "-db@n1 +db@n2 -db@n2 +db@n3"


def test_a_member_without_the_program_is_not_waited_for(cluster, programs):
    ranked(cluster, programs)
    cluster.reload("owner", on="n3", things={"db": table("db", **MAJORITY, sticky=True)})
    cluster.run(16)
    assert programs.problems("owner", "n1") == ["owner db: n3 has other settings: rank"]
    cluster.stop("n1")
    cluster.run(0.4)
    assert programs.story() == "-db@n1 +db@n2"


def test_a_candidate_whose_plugin_is_about_to_start_is_waited_for(cluster, programs):
    score(programs, n1=1, n2=1, n3=2)
    things = {"db": table("db", rank=["?", "db"], **MAJORITY)}
    programs.load("owner", things, on=["n1", "n2"])
    programs.run_until(lambda: "?db@n1" in programs.calls)
    cluster.run(0.5)
    programs.load("owner", things, on="n3")
    cluster.run(3)
    assert programs.story() == "+db@n3"


def reload(cluster, node, **settings):
    things = {"db": table("db", rank=["?", "db"], timeout="20s", **{**MAJORITY, **settings})}
    cluster.reload("owner", on=node, things=things)


@pytest.mark.parametrize("quorum", [2, 0])
def test_a_reload_compares_no_scores_but_a_later_failover_does(cluster, programs, quorum):
    ranked(cluster, programs, quorum=quorum)
    score(programs, n2=9)
    for node in NODES:
        reload(cluster, node, quorum=quorum)
    cluster.run(15)
    assert programs.story() == "-db@n1 +db@n1"
    cluster.plugin("owner").agent.resources.move("owner:db", "n2")
    cluster.run(15)
    assert programs.story() == "-db@n1 +db@n2"
    score(programs, n3=5)
    programs.crash("n2")
    cluster.run(30)
    assert programs.story() == "+db@n3"


def test_a_reload_during_a_comparison_does_not_decide_it(cluster, programs):
    ranked(cluster, programs, rank_timeout="10s")
    score(programs, n3=9)
    programs.seconds["?db"] = 5
    cluster.stop("n1")
    cluster.run(1)
    reload(cluster, "n2", rank_timeout="10s")
    cluster.run(30)
    assert programs.story() == "-db@n1 +db@n3"


def test_a_failing_check_repeats_the_start_and_stops_nothing(cluster, programs):
    ranked(cluster, programs, check=["?", "health"])
    score(programs, n2=9)
    programs.failing.add("?health@n1")
    cluster.run(100)
    assert set(programs.story().split()) == {"+db@n1"}


@pytest.fixture
def seven(serf_cluster):
    cluster = serf_cluster(7)
    with cluster.errors_allowed():
        yield cluster, Programs(cluster)


def test_without_a_quorum_the_score_of_the_last_of_seven_counts(seven):
    cluster, programs = seven
    ranked(cluster, programs, on=cluster.names, quorum=0, prefer=cluster.names)
    score(programs, n7=9)
    cluster.stop("n1")
    cluster.run(60)
    assert (programs.story(), programs.overlaps) == ("-db@n1 +db@n7", [])


@pytest.mark.parametrize("rank", [[], ["?", "db"]], ids=["plain", "ranked"])
def test_without_a_quorum_drains_reach_the_sixth_candidate(seven, rank):
    cluster, programs = seven
    score(programs, **dict.fromkeys(cluster.names, 0))
    things = {"db": table("db", rank=rank, prefer=cluster.names)}
    programs.load("owner", things, on=cluster.names)
    cluster.run(15)
    for node in cluster.names[:5]:
        cluster.drain(node)
    cluster.run(15)
    assert programs.running == {"db@n6"}
    _ = cluster.plugin("owner").agent.undrain()
    cluster.run(30)
    assert (programs.running, programs.overlaps) == ({"db@n6" if rank else "db@n1"}, [])
