"""What `once` costs beside many members that lack the plugin."""

from collections import Counter

import pytest

from serfd.agent import asking
from serfd.events import Status
from serfd.plugin_host.once import peers
from serfd.plugin_host.once.messages import ITEMS_MAX, OnceQuestion
from tests.plugin_host.once.desk import Desk
from tests.plugins.agents import Idle

pytestmark = pytest.mark.slow


@pytest.fixture
def asked(monkeypatch):
    """Counts the questions to each member."""
    counts = Counter()
    request = asking.request

    def counted(agent, member, topic, question, **options):
        if isinstance(question, OnceQuestion):
            counts[member] += 1
        return request(agent, member, topic, question, **options)

    monkeypatch.setattr(asking, "request", counted)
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


def plugin_with_one_hook(desk, hook):
    """Return a plugin that asks nobody about the failures and joins of a partition."""
    return type("Tickets", (), {hook: getattr(desk.plugin, hook)})


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("seconds_to_heal", [0.1, 5])
def test_nor_does_one_that_gets_it_beyond_a_partition(
    serf_cluster, desk, monkeypatch, seconds_to_heal, seed
):
    monkeypatch.setattr(peers, "BYSTANDER_TIME", 600)  # `load` takes a minute in a partition
    plugin = plugin_with_one_hook(desk, "user_event")
    cluster = serf_cluster(6, seed=seed)
    cluster.load(plugin, on="n1", once=True)
    cluster.user_event("first")
    with cluster.simulation.partition(["n1"]):
        while cluster.member("n1", seen_by="n2").status is not Status.FAILED:
            cluster.run(0.1)
        cluster.load(plugin, on="n2", once=True)
        _ = cluster._agent_of("n2").user_event("second", b"", coalesce=False)
        cluster.run(seconds_to_heal)
    cluster.run(90)
    assert desk.tickets == ["first", "second"]


@pytest.mark.parametrize("seed", range(3))
def test_nor_does_one_that_takes_this_member_for_failed(serf_cluster, desk, seed):
    plugin = plugin_with_one_hook(desk, "member_update")
    cluster = serf_cluster(6, seed=seed)
    cluster.load(Idle, on="n2")
    cluster.load(plugin, on="n1", once=True)
    cluster.update_tags("n4", role="web")
    cluster.simulation.pause("n1", 25)
    while cluster.member("n1", seen_by="n2").status is not Status.FAILED:
        cluster.run(0.1)
    cluster.load(plugin, on="n2", once=True)
    cluster.simulation.update_tags("n3", {"role": "db"})
    cluster.run(90)
    assert desk.tickets == ["update n4", "update n3"]


def test_an_answer_that_the_members_own_question_has_overtaken_is_ignored(monkeypatch):
    monkeypatch.setattr(peers, "BYSTANDERS_MIN", 0)
    known = peers.Peers()
    known.record_question("n2", now=1.5)
    for member in "n2", "n3":
        known.set_lacking(member, peers.Lack(asked_at=1.0, incarnations=(1, 1)))
    assert known.bystanders(2.0, lambda _: (1, 1)) == {"n3"}
