"""Whether a node is a working member of its cluster."""

from serfd.features.toolkit.readiness import why_not_ready
from tests.plugins.agents import agent_in


def test_a_node_is_ready_if_it_is_alive_and_sees_enough_others(serf_cluster):
    cluster = serf_cluster(2)
    agent = agent_in(cluster)
    assert why_not_ready(agent, members_min=2) == ""
    assert why_not_ready(agent, members_min=3) == "2 members are alive, expected at least 3"
    with cluster.partition("n2"):
        assert why_not_ready(agent, members_min=1).startswith("isolated")
    agent.leave()
    cluster.run(0.01)
    assert why_not_ready(agent, members_min=1) == "this node is leaving"
    cluster.settle()
    assert why_not_ready(agent, members_min=1) == "this node is left"
