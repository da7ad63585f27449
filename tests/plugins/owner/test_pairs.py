"""Two candidates: with a witness, and alone after a power cut."""

import pytest

from plugins.runner.jobs import Job
from serfd.hooks import CommandError, OwnedSettings, Owners
from tests.features.failover.operations.lamps import (
    RUNNING,
    STARTS,
    Bystander,
    Lamp,
    lamps,
    listed,
    move,
    problems,
    resources,
    result,
    starts,
)
from tests.plugins.runner.jobs import Runner
from tests.serf_agents import as_serf_agent

__all__ = ["lamps"]
pytestmark = pytest.mark.slow

WITNESSED = {"quorum": "majority of 3", "witnesses": ["n3"]}
JOB = {"command": ["true"], "every": "20s", "once": True}


def test_a_witness_without_the_plugin_lets_the_survivor_of_a_pair_take_over(lamps):
    cluster = lamps(2, **WITNESSED)
    RUNNING.clear()  # the resource ends with its machine
    cluster.fail("n1")
    cluster.run(8)
    found = listed(cluster, "n3")
    assert (starts(), found.answering, found.witnesses) == (["n2"], ("n2", "n3"), ("n3",))


def test_the_side_of_a_partition_that_has_the_witness_holds_after_the_other_has_stopped(lamps):
    cluster = lamps(2, **WITNESSED)
    with cluster.partition("n1"):
        cluster.run(10)
        assert (RUNNING, starts()) == ({"n2"}, ["n2"])


def test_a_witness_that_hears_both_candidates_grants_only_one(lamps):
    cluster = lamps(2, **WITNESSED)
    with cluster.simulation.cut(["n1"], ["n2"]), cluster.simulation.cut(["n2"], ["n1"]):
        cluster.run(20)
        assert (RUNNING, starts()) == ({"n1"}, [])


def test_a_witness_never_holds_even_with_the_plugin_and_the_tags(lamps):
    cluster = lamps(3, 0, **WITNESSED, prefer=["n1", "n2"])
    with pytest.raises(CommandError, match="n3 is a witness"):
        move(cluster, "n3")
    for name in "n2", "n1":
        cluster.update_tags(name, role=None)
    cluster.run(30)
    assert (RUNNING, starts()) == (set(), [])


def test_a_follower_is_listed_with_the_witness_of_its_leader(serf_cluster):
    cluster = serf_cluster(3)
    things = {"db": {"gained": "true", **WITNESSED}, "ip": {"gained": "true", "follows": "db"}}
    cluster.load("owner", on=["n1", "n2"], things=things)
    cluster.load(Bystander, on=["n3"])
    cluster.run(15)
    found = result(cluster, resources(cluster, "n3").survey()).resources
    assert {each.name: each.witnesses for each in found} == {"db": ("n3",), "ip": ("n3",)}


def test_a_witness_that_knows_no_ballots_does_not_count(lamps):
    cluster = lamps(2, **WITNESSED)
    as_serf_agent(cluster, "n3")
    cluster.run(15)
    assert problems(cluster, "n1") == ["lamp lamp: the witness n3 runs Serf, which cannot vote"]
    with cluster.simulation.cut(["n1"], ["n2"]), cluster.simulation.cut(["n2"], ["n1"]):
        cluster.run(20)
        assert (RUNNING, starts()) == (set(), [])


def test_the_holder_goes_on_without_the_witness_and_warns(lamps):
    cluster = lamps(2, **WITNESSED)
    assert problems(cluster, "n1") == []
    cluster.fail("n3")
    cluster.run(10)
    assert problems(cluster, "n1") == ["lamp lamp: the witness n3 does not answer"]
    cluster.forget("n3")
    cluster.run(10)
    assert problems(cluster, "n1") == ["lamp lamp: the witness n3 is no member"]
    assert (RUNNING, starts()) == ({"n1"}, [])


def test_a_second_pair_with_the_same_witness_and_name_is_told_why_it_has_no_holder(lamps):
    cluster = lamps(2, 3, **WITNESSED)
    for name in "n4", "n5":
        cluster.update_tags(name, role="other")
    cluster.load(Lamp, on=["n4", "n5"], **WITNESSED, tags={"role": "other"})
    cluster.run(20)
    assert problems(cluster, "n4") == [
        "lamp lamp has no holder: a voter has granted it to n1, which is no candidate"
    ]


def test_a_job_of_a_pair_with_a_witness_runs_each_occurrence_once(serf_cluster):
    cluster = serf_cluster(3)
    runners = cluster.load(Runner, on=["n1", "n2"], jobs={"job": JOB | WITNESSED})
    cluster.run(45)
    (owner,) = [name for name, each in zip(["n1", "n2"], runners, strict=True) if each.spans]
    with cluster.partition(owner):
        cluster.run(60)
    assert all(each.spans for each in runners)
    occurrences = sorted(start // 20 for each in runners for start, _ in each.spans)
    assert occurrences == [occurrences[0] + number for number in range(len(occurrences))]


@pytest.fixture
def alone(serf_cluster):
    """A node that waits for its cluster."""
    RUNNING.clear()
    STARTS.clear()
    cluster = serf_cluster(1, retry_join=["10.9.9.9"])
    cluster.load(Bystander)
    return cluster


def test_a_node_that_meets_nobody_waits_and_says_so(alone):
    alone.load(Lamp)
    alone.run(30)
    assert starts() == []
    assert listed(alone, "n1").problem == "n1 has not met its cluster since it started"


def test_with_alone_after_it_acts_and_goes_on_when_the_other_returns(alone):
    alone.load(Lamp, alone_after="60s", prefer=["n1"])
    owners, seen = Owners(alone.plugin("bystander").agent, alone_after=60, prefer=["n1"]), []
    owners.on_change(lambda: seen.append(owners.mine("x")))
    alone.run(59 - alone.now)
    assert (starts(), any(seen)) == ([], False)
    alone.run(3)
    assert (starts(), seen[-1]) == (["n1"], True)
    seen.clear()
    alone.join("n2")
    alone.load(Lamp, on="n2", alone_after="60s", prefer=["n1"])
    alone.run(30)
    assert (RUNNING, starts(), all(seen)) == ({"n1"}, [], True)


def test_with_alone_after_a_job_runs(alone):
    runner = alone.load(Runner, jobs={"job": JOB | {"alone_after": "50s"}})
    alone.run(110 - alone.now)
    assert [start // 1 for start, _ in runner.spans] == [60, 80, 100]


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"witnesses": ("w",)}, "needs a quorum"),
        ({"witnesses": ("",), "quorum": 2}, "expected a list of members' names"),
        ({"witnesses": ("u", "v", "w"), "quorum": 2}, "leaves no candidate"),
        ({"alone_after": 5, "quorum": 2}, "excludes a quorum"),
        ({"alone_after": -1}, "expected 0 or more"),
    ],
)
def test_settings_that_contradict_each_other_are_refused(settings, cause):
    with pytest.raises(ValueError, match=cause):
        OwnedSettings(**settings)
    with pytest.raises(ValueError, match=cause):
        Job(command=("true",), once=True, **settings)
