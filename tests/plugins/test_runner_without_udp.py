"""A job with `once` and no quorum, whose holder stays alive over TCP but gets no UDP."""

import pytest

from tests.plugins.test_runner import Runner

pytestmark = pytest.mark.slow

JOB = {"command": ["true"], "every": "20s", "once": True, "catch_up": "10s"}


def deaf_holder(serf_cluster, size):
    cluster = serf_cluster(size)
    runners = cluster.load(Runner, on=cluster.names, jobs={"job": JOB})
    runners = dict(zip(cluster.names, runners, strict=True))
    cluster.run(70)
    holder = max(runners, key=lambda name: runners[name].spans[-1:])
    for runner in runners.values():
        runner.spans.clear()
    others = [name for name in runners if name != holder]
    return cluster, runners, holder, cluster.simulation.cut(others, [holder], packets_only=True)


def test_another_member_runs_it_until_udp_works_again(serf_cluster):
    cluster, runners, holder, deafness = deaf_holder(serf_cluster, 3)
    with deafness:
        cluster.run(100)
    assert (runners[holder].spans, sum(len(it.spans) for it in runners.values())) == ([], 5)
    cluster.run(100)
    assert runners[holder].spans
    assert sum(len(it.spans) for it in runners.values()) == 10


def test_if_no_member_gets_votes_the_occurrences_are_logged_as_missed(serf_cluster):
    cluster, runners, _, deafness = deaf_holder(serf_cluster, 2)
    with deafness:
        cluster.run(110)
    assert not any(it.spans for it in runners.values())
    assert cluster.log.count("no other member answers over UDP") >= 4
