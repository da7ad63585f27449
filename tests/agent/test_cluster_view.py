"""What a plugin reads of the cluster, and the queries that it sends."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from serfd.base.errors import CommandError
from serfd.events import QueryAnswer, Status
from serfd.hooks import Agent, hookimpl
from serfd.protocol.serf.coordinates import distance
from tests.plugin_host.idle import Idle


@pytest.fixture
def cluster(serf_cluster: Any) -> Any:
    """`n1` and `n2` are alive, `n3` has failed and `n4` has left."""
    cluster = serf_cluster(4)
    cluster.update_tags("n1", role="web", dc="east")
    cluster.update_tags("n2", role="db")
    cluster.update_tags("n3", role="web")
    cluster.leave("n4")
    cluster.fail("n3")
    return cluster


@pytest.fixture
def agent(cluster: Any) -> Agent:
    return cluster.load(Idle).agent


@pytest.mark.parametrize(
    ("wanted", "names"),
    [
        ({}, ["n1", "n2", "n3", "n4"]),
        ({"status": Status.ALIVE}, ["n1", "n2"]),
        ({"status": [Status.FAILED, Status.LEFT]}, ["n3", "n4"]),
        ({"tags": {"role": "web"}}, ["n1", "n3"]),
        ({"tags": {"role": "web|db", "dc": ".*st"}}, ["n1"]),
        ({"tags": {"dc": ""}}, ["n2", "n3", "n4"]),
        ({"status": Status.ALIVE, "tags": {"role": "web"}}, ["n1"]),
    ],
)
def test_members_are_selected_by_status_and_tags_and_sorted(
    agent: Agent, wanted: Any, names: list[str]
) -> None:
    assert [found.name for found in agent.members(**wanted)] == names


def test_an_invalid_pattern_is_refused(agent: Agent) -> None:
    with pytest.raises(ValueError, match=r"missing \)"):
        agent.members(tags={"role": "(a"})


def test_one_member_and_this_node(agent: Agent) -> None:
    assert (agent.me.name, agent.me.tags) == ("n1", {"role": "web", "dc": "east"})
    assert agent.member("n2").tags == {"role": "db"}
    assert agent.member("n9") is None


def test_round_trips_are_known_between_members_with_coordinates(agent: Agent) -> None:
    assert agent.coordinate() == agent.coordinate("n1") != agent.coordinate("n2")
    assert agent.rtt("n2") == distance(agent.coordinate("n2"), agent.coordinate()) > 0
    assert agent.rtt("n2", "n1") == agent.rtt("n2")
    assert agent.rtt("n9") is None


def read(answers: Any) -> list[Any]:
    """Return a list that gets all answers when the query has ended, or its Failure."""

    async def collect() -> list[QueryAnswer]:
        return [answer async for answer in answers]

    outcome: list[Any] = []
    _ = Deferred.fromCoroutine(collect()).addBoth(outcome.append)
    return outcome


def test_a_query_is_sent_with_its_parameters_and_yields_its_answers(serf_cluster: Any) -> None:
    cluster = serf_cluster(4, tags={"role": "web"})
    cluster.update_tags("n3", role="db")
    cluster.answer("load", {"n2": "2", "n3": "3", "n4": "4"})
    agent = cluster.load(Idle).agent
    answers = agent.query("load", b"now", nodes=["n2", "n3"], tags={"role": "web"}, timeout=3)
    outcome = read(answers)
    cluster.run(3.1)
    assert outcome == [[QueryAnswer("n2", b"2", is_ack=False)]]
    assert cluster.heard("n2")[-1].payload == b"now"
    assert (answers.done.responses, answers.done.audience) == (1, 1)


def test_a_query_that_cannot_be_sent_fails_where_its_answers_are_read(
    cluster: Any, agent: Agent
) -> None:
    outcome = read(agent.query("load", bytes(100_000)))
    cluster.run(0.1)
    assert outcome[0].check(CommandError)


def test_the_room_for_tags_is_what_an_update_would_leave(serf_cluster: Any) -> None:
    agent = serf_cluster(1, tags={"a": "x" * 400}).load(Impatient).agent
    assert 0 < agent.tags_room() < 112
    assert agent.tags_room({"b": "y" * 400}) < 0
    assert agent.tags_room({"b": "y" * 400}, delete=["a"]) == agent.tags_room()


class Impatient:
    """Asks all nodes, and needs one answer."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.first = ""

    @hookimpl
    async def user_event(self) -> None:
        with self.agent.query("load", timeout=3600, acks=True) as answers:
            async for answer in answers:
                if not answer.is_ack:
                    self.first = answer.sender
                    break


def test_a_query_can_be_ended_when_its_first_answer_has_come(serf_cluster: Any) -> None:
    cluster = serf_cluster(3)
    plugin = cluster.load(Impatient)
    cluster.answer("load", {"n3": "0.5"})
    began = cluster.now
    cluster.user_event("ask")
    assert plugin.first == "n3"
    assert cluster.now - began < 10


class Patient:
    """Asks all nodes, and notes how long that took."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.took = 0.0

    @hookimpl
    async def user_event(self) -> None:
        began = self.agent.reactor.seconds()
        async for _ in self.agent.query("load", timeout=20, wait_all=True):
            pass
        self.took = self.agent.reactor.seconds() - began

    @hookimpl
    def query(self) -> str:
        return "0.5"


def test_a_query_can_wait_for_its_timeout_although_all_have_answered(serf_cluster: Any) -> None:
    cluster = serf_cluster(2)
    plugin = cluster.load(Patient)
    cluster.answer("load", {"n2": "0.5"})
    cluster.user_event("ask")
    cluster.run(30)
    assert plugin.took == 20
