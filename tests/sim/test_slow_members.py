"""Members and their services become known over slow links, and a node says so if they do not."""

import pytest
from msgspec.structs import replace

from serfd.agent.problem_list import ProblemList
from serfd.events import Status
from serfd.protocol.serf.service_fetches import PAUSE_MAX
from serfd.protocol.serf.services import WAIT_MAX
from serfd.protocol.wire.swim_messages import Suspect
from tests.one_node import OneNode
from tests.sim.clusters import make, seeds
from tests.sim.services import API, WEB, publish, seen, spread

STARTING = replace(API, health="critical")


@pytest.mark.parametrize("profile", ["lan", "wan"])
@pytest.mark.parametrize("size", [3, pytest.param(40, marks=pytest.mark.slow)])
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
def test_an_instance_stays_healthy_when_another_starts_as_the_link_slows(profile, size, seed):
    cluster = make(size, seed, profile)
    spread(cluster, "n0", WEB, limit=10)
    others = [each.key for each in cluster.running][1:]

    def has_arrived():
        views = [seen(cluster, "n0", by) for by in others]
        assert all(WEB in each for each in views)
        return all(STARTING in each for each in views)

    with cluster.slow("n0", 1.0):
        publish(cluster, "n0", WEB, STARTING)
        cluster.run_until(has_arrived, 20)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 3, 4))
def test_a_member_that_returns_on_a_slow_link_is_believed_and_not_failed_again(seed):
    cluster = make(20, seed)
    cluster.kill("n2")
    cluster.pass_time(50)
    with cluster.slow("n2", 1.0):
        cluster.restart("n2")
        cluster.pass_time(10)
        for _ in range(15):
            assert {each.node.member("n2").status for each in cluster.running} == {Status.ALIVE}
            cluster.pass_time(1)


@pytest.mark.parametrize("slow_for", [0, 10, 11, 12, 13])
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
def test_a_member_whose_only_living_peer_is_slow_keeps_trusting_its_view(seed, slow_for):
    cluster = make(3, seed)
    with cluster.slow("n2", 1.0):
        cluster.pass_time(slow_for)
        cluster.kill("n1")
        cluster.pass_time(5)
        for _ in range(100):
            for each in cluster.running:
                assert each.node.trust
                assert not each.node.memberlist.contact.is_lost
            cluster.pass_time(0.2)
        assert cluster.statuses("n1") == {Status.FAILED}


@pytest.mark.parametrize("seed", seeds(1, 2, 3))
def test_a_slow_member_that_is_cut_off_distrusts_its_view_before_it_lists_a_failure(seed):
    cluster = make(3, seed)
    node, others = cluster.processes["n2"].node, ["n0", "n1"]

    def lists_a_failure():
        return any(node.member(name).status is Status.FAILED for name in others)

    with cluster.slow("n2", 1.0):
        cluster.pass_time(10)
        with cluster.cut(["n2"], others):
            cluster.run_until(lists_a_failure, 30, every=0.05)
            assert not node.trust


@pytest.mark.parametrize(("round_trip", "verdict_after"), [(0.001, 4.0), (2.0, 6.0)])
def test_the_last_ping_to_a_suspect_waits_for_a_slow_round_trip(round_trip, verdict_after):
    one = OneNode("n2", "n3")
    one.node.memberlist.pacing.measured("n2", round_trip)
    one.hear(Suspect(1, "n2", "n3"))
    one.run_until(verdict_after - 0.1, answering=["n3"])
    assert one.node.member("n2").status is Status.ALIVE
    one.run_until(verdict_after + 0.1, answering=["n3"])
    assert one.node.member("n2").status is Status.FAILED


def test_on_a_lan_a_member_that_cannot_be_fetched_from_is_waited_for_no_longer():
    cluster = make(3, 1)
    spread(cluster, "n0", WEB)
    with cluster.network.without_streams("n0"):
        publish(cluster, "n0", WEB, STARTING)
        took = cluster.run_until(lambda: WEB not in seen(cluster, "n0", "n1"), 20, every=0.01)
    assert took == pytest.approx(WAIT_MAX, abs=0.1)


def test_definitions_that_are_lacking_for_long_are_a_problem_until_they_arrive():
    cluster = make(3, 1)
    problems = ProblemList(cluster.processes["n1"].node, 7946, int)

    def of_the_catalog():
        return [each for each in problems.current([]) if each.kind == "catalog"]

    with cluster.network.without_streams("n0"):
        publish(cluster, "n0", WEB)
        cluster.pass_time(PAUSE_MAX - 1)
        assert of_the_catalog() == []
        cluster.pass_time(2)
        (problem,) = of_the_catalog()
        assert "cannot be fetched over TCP" in problem.cause
        assert problem.nodes == ("n1", "n0")
    cluster.run_until(lambda: seen(cluster, "n0", "n1") == (WEB,), 2 * PAUSE_MAX)
    assert of_the_catalog() == []
