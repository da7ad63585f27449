"""What `once` costs beside many members that lack the plugin."""

from collections import Counter

import pytest

from serfd.host.once import peers
from serfd.host.once.messages import ITEMS_MAX
from serfd.host.once.poller import Poller
from tests.host.once.desk import Desk

pytestmark = pytest.mark.slow


@pytest.fixture
def asked(monkeypatch):
    """Counts the questions to each member."""
    counts = Counter()
    request = Poller._request

    def counted(poller, member, *more):
        counts[member] += 1
        return request(poller, member, *more)

    monkeypatch.setattr(Poller, "_request", counted)
    return counts


def test_a_member_without_the_plugin_gets_one_question_for_a_large_event(serf_cluster, asked):
    desk = Desk()
    failing = [f"n{number}" for number in range(4, 5 + ITEMS_MAX)]
    cluster = serf_cluster(3 + len(failing), coalesce_period="20s", quiescent_period="20s")
    cluster.run(25)
    cluster.load(desk.plugin, once=True)
    for name in failing:
        cluster.simulation.leave(name)
    cluster.run(40)
    assert sorted(desk.tickets) == sorted(f"leave {name}" for name in failing)
    assert asked == {"n2": 1, "n3": 1}


@pytest.fixture
def desk(monkeypatch):
    monkeypatch.setattr(peers, "BYSTANDERS_MIN", 2)
    return Desk()


def test_many_such_members_are_asked_only_once_a_minute(serf_cluster, asked, desk):
    cluster = serf_cluster(5)
    cluster.load(desk.plugin, once=True)
    cluster.user_event("deploy", times=5)
    assert (desk.tickets, asked["n5"]) == (["deploy"] * 5, 1)
    cluster.run(peers.BYSTANDER_TIME)
    cluster.user_event("deploy", times=5)
    assert asked["n5"] == 2


@pytest.mark.parametrize("seed", range(3))
def test_one_that_gets_the_plugin_meanwhile_causes_no_second_call(serf_cluster, desk, seed):
    cluster = serf_cluster(6, seed=seed)
    cluster.load(desk.plugin, on="n3", once=True)
    cluster.user_event("first")
    cluster.load(desk.plugin, on="n1", once=True)
    desk.seconds = 10
    for source in "n1", "n3", "n5":
        cluster.user_event(source, source=source)
    cluster.run(30)
    assert desk.tickets == ["first", "n1", "n3", "n5"]
