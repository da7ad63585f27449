"""What a plugin reads of the cluster, and the queries that it sends."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.agent.cluster_view import ClusterView
from serfd.errors import CommandError
from serfd.events import QueryAnswer, QueryDone, Status
from serfd.hooks import Agent, hookimpl
from serfd.serf.query_values import QueryParams
from tests.host.stand_in_node import HERE, StandInNode, member


@pytest.fixture
def node() -> StandInNode:
    return StandInNode()


@pytest.fixture
def agent(node: StandInNode) -> ClusterView:
    return ClusterView(node)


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
    agent: ClusterView, wanted: Any, names: list[str]
) -> None:
    assert [found.name for found in agent.members(**wanted)] == names


def test_an_invalid_pattern_is_refused(agent: ClusterView) -> None:
    with pytest.raises(ValueError, match=r"missing \)"):
        agent.members(tags={"role": "(a"})


def test_one_member_and_this_node(agent: ClusterView) -> None:
    assert agent.me == member("n2", role="db")
    assert agent.member("n1") == member("n1", role="web", dc="east")
    assert agent.member("n9") is None


def test_round_trips_are_known_between_members_with_coordinates(agent: ClusterView) -> None:
    assert agent.rtt("n1") == pytest.approx(0.10002)
    assert agent.rtt("n1", "n2") == agent.rtt("n1")
    assert agent.rtt("n3") is None
    assert agent.coordinate() == HERE


def test_a_query_is_sent_with_its_parameters_and_yields_its_answers(
    agent: ClusterView, node: StandInNode
) -> None:
    answers = agent.query("load", b"now", nodes=["n1"], tags={"role": "web"}, timeout=3)
    assert node.asked == [
        ("load", b"now", QueryParams(nodes=["n1"], tags={"role": "web"}, timeout=3))
    ]
    node.answered(QueryAnswer("n1", b"1", is_ack=False))
    read: list[QueryAnswer] = []
    _ = Deferred.fromCoroutine(answers.__anext__()).addCallback(read.append)
    assert [answer.sender for answer in read] == ["n1"]
    node.query_over.callback(QueryDone(1, 2, 3))
    assert answers.done == QueryDone(1, 2, 3)


def test_a_query_that_cannot_be_sent_fails_where_its_answers_are_read(
    agent: ClusterView, node: StandInNode
) -> None:
    failed: list[Failure] = []
    answers = agent.query("load")
    node.query_over.errback(CommandError("no such luck"))
    _ = Deferred.fromCoroutine(answers.__anext__()).addErrback(failed.append)
    assert failed[0].check(CommandError)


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
