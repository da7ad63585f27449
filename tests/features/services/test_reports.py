"""Which check a program's report reaches."""

import pytest

from tests.plugins.agents import agent_in

TTL = {"ttl": "1h"}


@pytest.mark.parametrize(
    "settings", [{"check": TTL}, {"checks": {"beat": TTL}}, {"check": TTL | {"id": "beat"}}]
)
def test_an_instances_id_stands_for_its_only_check(serf_cluster, settings):
    agent = agent_in(serf_cluster(1))
    _ = agent.registry.register("web", settings)
    agent.registry.report("web", "warning")
    assert [check.status for check in agent.registry.checks()] == ["warning"]


def test_it_stands_for_none_of_several(serf_cluster):
    agent = agent_in(serf_cluster(1))
    _ = agent.registry.register("web", {"checks": {"beat": TTL, "queue": TTL}})
    with pytest.raises(LookupError, match="no check 'web'"):
        agent.registry.report("web")
