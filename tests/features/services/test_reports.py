"""Which check a program's report reaches, and for how long a status holds without one."""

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


STARTS_PASSING = {"port": 80, "check": {"ttl": "60s", "grace": "0s", "status": "passing"}}


def healths_seen(cluster, since=0):
    """Return each health of n1's instance that n2 has heard of."""
    members = (
        member for event in cluster.heard("n2")[since:] for member in getattr(event, "members", ())
    )
    return {service.health for member in members for service in member.services}


@pytest.mark.slow
@pytest.mark.parametrize("origin", ["registered", "reported", "configured"])
def test_a_restart_revives_no_check_that_has_expired(serf_cluster, origin):
    cluster = serf_cluster(2, services={"web": STARTS_PASSING} if origin == "configured" else {})
    registry = agent_in(cluster).registry
    if origin != "configured":
        _ = registry.register("web", STARTS_PASSING)
    if origin == "reported":
        registry.report("web")
    cluster.run(65)
    heard = len(cluster.heard("n2"))
    cluster.restart("n1")
    assert [check.status for check in cluster.plugin().agent.registry.checks()] == ["critical"]
    cluster.run(5)
    assert "passing" not in healths_seen(cluster, heard)


@pytest.mark.slow
def test_an_initial_status_outlasts_a_restart_and_expires_on_time(serf_cluster):
    cluster = serf_cluster(1)
    _ = agent_in(cluster).registry.register("web", STARTS_PASSING)
    expiry = cluster.now + 60
    cluster.run(30)
    cluster.restart("n1")
    registry = cluster.plugin().agent.registry
    cluster.run(expiry - 1 - cluster.now)
    assert [check.status for check in registry.checks()] == ["passing"]
    cluster.run(2)
    assert [check.status for check in registry.checks()] == ["critical"]


def test_a_check_that_is_redefined_before_its_first_report_has_its_new_status(serf_cluster):
    registry = agent_in(serf_cluster(1)).registry
    _ = registry.register("web", STARTS_PASSING)
    _ = registry.register("web", {"check": {"ttl": "2m"}})
    assert [check.status for check in registry.checks()] == ["critical"]
