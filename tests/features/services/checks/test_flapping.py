import pytest

from serfd.features.services.checks.flapping import FALLS, FALLS_TIME
from tests.plugins.agents import agent_in


def test_a_check_that_fails_three_times_in_ten_minutes_is_flapping(serf_cluster):
    cluster = serf_cluster(1)
    agent = agent_in(cluster)
    _ = agent.registry.register("web", {"check": {"ttl": "1h"}})
    agent.registry.report("web")

    def causes_after_a_failure(pause):
        cluster.run(pause)
        agent.registry.report("web", "critical", "out of memory")
        agent.registry.report("web")
        return [each.cause for each in agent.problems()]

    assert [causes_after_a_failure(pause) for pause in (0, FALLS_TIME - 10, 20)] == [[], [], []]
    (cause,) = causes_after_a_failure(20)
    assert cause.startswith("check 'service:web' is flapping")
    assert cause.endswith("out of memory")
    cluster.run(FALLS_TIME - 41)
    assert len(agent.problems()) == 1
    cluster.run(2)
    assert agent.problems() == []
    assert causes_after_a_failure(0) == [cause]
    _ = agent.registry.deregister("web")
    assert agent.problems() == []


@pytest.mark.parametrize("withdrawn", ["web", ""])
def test_failures_during_maintenance_do_not_count(serf_cluster, withdrawn):
    agent = agent_in(serf_cluster(1))
    _ = agent.registry.register("web", {"check": {"ttl": "1h"}})
    agent.registry.report("web")
    for _ in range(FALLS):
        _ = agent.registry.set_maintenance(withdrawn, enable=True)
        agent.registry.report("web", "critical")
        agent.registry.report("web")
        _ = agent.registry.set_maintenance(withdrawn, enable=False)
    assert agent.problems() == []


@pytest.mark.parametrize("statuses", [["warning"] * FALLS, ["warning critical"] * (FALLS - 1)])
def test_a_warning_is_no_failure(serf_cluster, statuses):
    agent = agent_in(serf_cluster(1))
    _ = agent.registry.register("web", {"check": {"ttl": "1h"}})
    agent.registry.report("web")
    for spell in statuses:
        for status in (*spell.split(), "passing"):
            agent.registry.report("web", status)
    assert agent.problems() == []
