"""Resources of a plugin in its own process, which a reload ends."""

import pytest

from serfd.features.failover.feature import FailoverFeature
from serfd.hooks import Owners, Rendezvous, hookimpl
from serfd.testing.virtual_child import VirtualChild
from tests.plugins.owner.resources import MAJORITY, NODES, Programs, table
from tests.serf_agents import as_serf_agent

pytestmark = pytest.mark.slow


def test_a_reload_keeps_a_resource_on_a_drained_holder_that_nobody_can_replace(serf_cluster):
    cluster = serf_cluster(1)
    programs = Programs(cluster)
    things = {"db": table("db")}
    programs.load("owner", things, on="n1", own_process=True)
    cluster.run(20)
    assert programs.story() == "+db@n1"
    FailoverFeature.of(cluster._hosts["n1"].daemon.agent).resources.set_drained(is_drained=True)
    cluster.run(1)
    cluster.reload("owner", things=things, hook_timeout="20s", own_process=True)
    cluster.run(30)
    assert programs.story() == "-db@n1 +db@n1"


def test_a_reload_returns_nothing_to_a_member_that_has_given_up(serf_cluster):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.failing = {"+db@n1"}
    things = {"db": table("db", give_up_after="5s", **MAJORITY)}
    with cluster.errors_allowed():
        programs.load("owner", things, own_process=True)
        cluster.run(100)
        assert programs.running == {"db@n2"}
        programs.story()
        cluster.reload("owner", things=things, hook_timeout="20s", own_process=True)
        cluster.run(60)
    assert programs.story() == ""


@pytest.mark.parametrize("apart", ["roles", "addresses"])
def test_a_follower_in_another_process_runs_nowhere_and_names_the_remedy(serf_cluster, apart):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.load("roles", {"role": table("role", **MAJORITY)}, own_process=apart == "roles")
    follower = {"address": table("address", follows="role")}
    programs.load("addresses", follower, own_process=apart == "addresses")
    cluster.run(30)
    assert programs.running == {"role@n1"}
    for node in NODES:
        [problem] = [each for each in cluster.problems(on=node) if each.kind == "settings"]
        assert "set own_process = false for both plugins" in problem.remedy


def test_an_election_asks_the_daemon_nothing_about_single_members(serf_cluster, monkeypatch):
    requests = []
    exchange = VirtualChild._exchange

    def counted(child, request):
        requests.append(request)
        return exchange(child, request)

    class Electing:
        @hookimpl
        def start(self, agent):
            self.owners = Owners(agent, tags={}, prefer=["n2", "n1"])
            self.order = Rendezvous(agent, {})

        @hookimpl
        def user_event(self, agent):
            others = sorted(self.order.of(b"key", besides="n1"))
            agent.logger.info("%s owns, beside %s", self.owners.owner("key").name, others[0])

    def requests_among(size):
        cluster = serf_cluster(size)
        as_serf_agent(cluster, "n2")
        requests.clear()
        cluster.load(Electing, own_process=True)
        cluster.user_event("elect")
        assert "n1 owns, beside n3" in cluster.log
        return len(requests)

    monkeypatch.setattr(VirtualChild, "_exchange", counted)
    assert requests_among(9) == requests_among(3)
