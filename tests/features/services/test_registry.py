"""The registry as the one engine for health, and the work that it does for many checks."""

import json
import sys
import tracemalloc

import pytest

from serfd.base.errors import ConfigError
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.events import MemberEvent
from serfd.features.services.batched_call import ANNOUNCEMENT_BURST, ANNOUNCEMENT_RATE
from serfd.hooks import Health
from serfd.protocol.wire.service_rows import INSTANCES_MAX
from tests.plugins.agents import agent_in

TTL = {"ttl": "1h"}


def tag(cluster):
    return cluster.member("n1", seen_by="n2").tags.get("health")


# Maintenance of the node


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    return serf_cluster(2, state_dir=tmp_path)


def stored_maintenance(folder):
    return json.loads((folder / "services.json").read_text())["state"]["maintenance"]


def test_maintenance_set_by_hand_is_stored_with_all_other_maintenance(cluster, tmp_path):
    cluster.load("health", checks={"app": TTL})
    cluster.update_tags("n1", health="maint")
    assert stored_maintenance(tmp_path) == {"": ""}
    cluster.update_tags("n1", health=None)
    assert (stored_maintenance(tmp_path), tag(cluster)) == ({}, "critical")


def test_without_the_plugin_a_tag_set_by_hand_is_a_tag_like_any_other(cluster):
    agent = agent_in(cluster)
    cluster.update_tags("n1", health="maint")
    assert agent.registry.maintenance() == {"": ""}
    cluster.restart("n1")
    assert tag(cluster) is None


@pytest.mark.parametrize("name", ["health", "renamed"])
def test_maintenance_of_an_earlier_release_continues_until_it_is_ended(cluster, tmp_path, name):
    (tmp_path / name).mkdir()
    (tmp_path / name / "maint").touch()
    cluster.load("health", name, checks={"app": TTL})
    assert (tag(cluster), stored_maintenance(tmp_path)) == ("maint", {"": ""})
    agent_in(cluster).registry.set_maintenance("", enable=False)
    cluster.restart("n1")
    assert tag(cluster) == "critical"


def test_the_end_of_maintenance_announces_the_status_and_nothing_in_between(cluster):
    cluster.load("health", checks={"app": TTL})
    cluster.query("_health", "app passing")
    agent, values = agent_in(cluster), []
    agent.follow(lambda event: values.append(event.members[0].tags["health"]))
    for enable in (True, False):
        agent.registry.set_maintenance("", enable=enable)
        cluster.run(1)
    assert values == ["maint", "passing"]


# The tag


def test_the_worst_check_of_two_tables_of_the_plugin_counts(cluster):
    for name in ("first", "second"):
        cluster.load("health", name, checks={"app": TTL}, hold="0s")
    first, second = map(agent_in(cluster).registry.node_checks, ("first", "second"))
    for checks, status, expected in (
        (first, 0, "critical"), (second, 1, "warning"), (first, 0, "warning"),
        (second, 0, "passing"),
    ):  # fmt: skip
        checks.report("app", Health(status))
        cluster.run(1)
        assert tag(cluster) == expected


def test_a_replaced_plugin_keeps_the_status_until_a_check_fails(cluster):
    cluster.load("health", checks={"app": TTL})
    cluster.query("_health", "app passing")
    cluster.reload(checks={"app": TTL, "new": TTL}, hook_timeout="20s")
    cluster.run(60)
    assert tag(cluster) == "passing"
    cluster.query("_health", "app critical")
    assert tag(cluster) == "critical"


def test_the_plugin_works_in_a_process_of_its_own(cluster):
    cluster.load("health", checks={"app": {"ttl": "20s"}}, own_process=True)
    assert cluster.query("_health", "app warning slow") == {"n1": b"ok"}
    assert cluster.query("_health") == {"n1": b'{"app": "warning: slow"}'}
    assert tag(cluster) == "warning"
    cluster.query("_health", "app passing")
    cluster.unload()
    cluster.run(60)
    assert tag(cluster) is None


# Reload


def test_a_reload_keeps_what_programs_change_while_it_waits_for_plugins(cluster):
    agent = agent_in(cluster)
    agent.registry.register("gone", {})
    declare = agent.registry.prepare({"web": ServiceSettings()})
    agent.registry.deregister("gone")
    agent.registry.register("new", {})
    declare()
    assert [each.id for each in agent.me.services] == ["new", "web"]


def test_a_reload_that_no_longer_fits_beside_them_changes_nothing(cluster, caplog):
    agent = agent_in(cluster)
    declare = agent.registry.prepare({f"s{n}": ServiceSettings() for n in range(INSTANCES_MAX)})
    agent.registry.register("new", {})
    declare()
    assert [each.id for each in agent.me.services] == ["new"]
    assert "[services] is not reloaded" in caplog.text


# Many checks


def test_checks_that_fail_together_share_their_announcements(serf_cluster):
    check = {"ttl": "20s", "grace": "0s", "status": "passing"}
    cluster = serf_cluster(1, services={f"s{n}": {"check": check} for n in range(100)})
    updates = []
    agent_in(cluster).follow(lambda event: isinstance(event, MemberEvent) and updates.append(event))
    cluster.run(20 + 1 / ANNOUNCEMENT_RATE)
    assert {each.health for each in cluster.member("n1").services} == {"critical"}
    assert len(updates) == ANNOUNCEMENT_BURST + 1


def test_a_report_holds_at_once_also_in_a_flood(serf_cluster):
    names = [f"s{n}" for n in range(20)]
    agent = agent_in(serf_cluster(1, services={name: {"check": TTL} for name in names}))
    for name in names:
        agent.registry.report(name)
        assert agent.services(name)[0].is_healthy


def bytes_allocated(function):
    """Return the sum of all allocations. Counting calls would miss the copying of a mapping."""
    total = before = 0

    def count(frame, event, argument):
        nonlocal total, before
        current, peak = tracemalloc.get_traced_memory()
        total, before = total + peak - before, current
        tracemalloc.reset_peak()

    tracemalloc.start()
    sys.setprofile(count)
    try:
        function()
    finally:
        sys.setprofile(None)
        tracemalloc.stop()
    return total


@pytest.mark.slow
@pytest.mark.parametrize("check", [None, ServiceCheck(ttl=60.0)])
def test_an_oversized_configuration_is_refused_with_linear_work(serf_cluster, check):
    registry = agent_in(serf_cluster(1)).registry

    def work(count):
        tables = {f"s{n}": ServiceSettings(check=check) for n in range(count)}

        def refuse():
            with pytest.raises(ConfigError, match="at most"):
                registry.prepare(tables)

        return bytes_allocated(refuse)

    work(257)  # imports
    assert work(1024) < 5 * work(257)


def test_a_change_keeps_the_other_instances_and_stores_the_changed_one(cluster, tmp_path):
    agent = agent_in(cluster)
    for instance in "ab":
        agent.registry.register(instance, {"port": 80, "check": {**TTL, "status": "passing"}})
    before = agent.me.services
    agent.registry.register("b", {"port": 81, "check": {"ttl": "2h", "status": "passing"}})
    agent.registry.register_check("b", {"id": "more", **TTL})
    cluster.run(1)
    assert agent.me.services[0] is before[0]
    changed = agent.me.services[1]
    assert (changed.port, changed.checks, changed.health) == (81, ("more", "service:b"), "critical")
    stored = json.loads((tmp_path / "services.json").read_text())["state"]
    assert stored["instances"]["b"]["port"] == 81
    assert stored["checks"]["service:b"]["check"]["ttl"] == "7200.000000s"


def test_a_report_is_stored_in_one_file(cluster, tmp_path):
    registry = agent_in(cluster).registry
    registry.register("a", {"check": TTL})
    registry.report("a")
    cluster.run(1)
    assert [
        it.name
        for it in tmp_path.glob("*.json")
        if "service:a" in it.read_text() and it.name != "services.json"
    ] == ["service-reports.json"]
