"""`problems` pages for a member that stays away or keeps dropping out, and not for a restart."""

import pytest

from serfd.agent.outages.absences import RELAPSE_TIME
from serfd.agent.outages.presence import RESTART_TIME
from serfd.hooks import Status

pytestmark = pytest.mark.slow


@pytest.fixture
def start(serf_cluster, receiver):
    def start(size, **table):
        cluster = serf_cluster(size)
        url = f"http://{receiver.address}/"
        cluster.load("webhook", url=url, events=["problems"], once=True, **table)
        cluster.set_service("n2", "shop", port=80)
        cluster.run(5)
        return cluster

    return start


def crash(cluster, names):
    """Kill these members, and return when n1 has noticed it."""
    for name in names:
        cluster.simulation.kill(name)
    while any(cluster.member(name).status is Status.ALIVE for name in names):
        cluster.run(0.2)


def restart_slowly(cluster, names):
    crash(cluster, names)
    cluster.run(10)
    for name in names:
        cluster.simulation.restart(name)
    cluster.run(10)


def paged(receiver):
    problems = (problem for post in receiver.posts() for problem in post["problems"])
    return sorted(
        it["subject"] for it in problems if (it["state"], it["kind"]) == ("firing", "member")
    )


absentees = pytest.mark.parametrize(
    ("size", "names"),
    [(3, ["n2"]), (2, ["n2"]), (3, ["n2", "n3"])],
    ids=["one of three", "one of two", "all others"],
)


@absentees
def test_a_slow_restart_pages_nobody_even_if_it_recurs_later(start, receiver, size, names):
    cluster = start(size)
    restart_slowly(cluster, names)
    cluster.run(RELAPSE_TIME)
    restart_slowly(cluster, names)
    cluster.run(60)
    assert receiver.posts() == []


@absentees
def test_a_member_that_keeps_dropping_out_is_paged_for_once(start, receiver, size, names):
    cluster = start(size)
    for _ in range(3):
        restart_slowly(cluster, names)
    assert paged(receiver) == names


@absentees
def test_a_member_that_stays_away_is_paged_for(start, receiver, size, names):
    cluster = start(size)
    crash(cluster, names)
    cluster.run(RESTART_TIME + 13)
    assert paged(receiver) == names


def test_alertmanager_hears_of_a_dead_member_but_not_of_a_restart(start, receiver):
    cluster = start(3, format="alertmanager")
    restart_slowly(cluster, ["n2"])
    assert receiver.posts() == []
    crash(cluster, ["n3"])
    cluster.run(RESTART_TIME + 4)
    assert {alert["labels"].get("member") for post in receiver.posts() for alert in post} == {"n3"}
