"""Maintenance that no person wants to last counts as an outage after `return_timeout`."""

import json

import pytest

from serfd.hooks import ProvidedInstance, Withdrawal
from tests.features.services.rebooting_host import LIMIT, TTL, Host

DEPLOY = Withdrawal(author="deploy", service="web", reason="it is under way", run="1")


@pytest.fixture
def host(serf_cluster, tmp_path):
    return Host(serf_cluster(2, state_dir=tmp_path, return_timeout=f"{LIMIT}s"), tmp_path)


def test_a_member_that_does_not_pass_after_its_reboot_is_down_until_it_does(host):
    host.reboot()
    assert (host.outages(after=LIMIT - 15), host.tags()) == ({}, ("maint", "expected"))
    assert "check 'service:web' has no new result" in host.outages(after=20)["return", "member"]
    assert host.tags() == ("maint", "overdue")
    host.registry.report("web")
    assert (host.outages(), host.tags()) == ({}, (None, None))


def test_a_standby_whose_instance_passes_only_on_the_holder_is_as_down_as_before_its_reboot(host):
    def down():
        return host.outages(), [each.key for each in host.cluster.plugin("idle").agent.outages()]

    host.cluster.set_service("n2", "web", port=80)
    host.registry.report("web", "critical", "this is a replica")
    before = down()
    assert before == ({}, [("instance", "n1", "web", "web")])
    host.reboot()
    host.registry.expect_resources()
    assert down() == ({}, [])
    host.cluster.run(LIMIT)
    assert (down(), host.tags()) == (before, ("maint", "overdue"))
    host.registry.register_check("", {"id": "disk", "ttl": "1h"})
    assert [*host.outages()] == [("return", "member")]


def test_restarts_do_not_extend_the_limit(host):
    host.reboot(away=LIMIT / 2)
    host.reboot(away=LIMIT / 2)
    assert [*host.outages()] == [("return", "member")]


def test_a_shutdown_that_does_not_happen_is_named(host):
    host.registry.set_maintenance("web", enable=True, until_restart=True)
    assert "has not been restarted" in host.outages(after=LIMIT + 1)["return", "web"]
    assert host.healths() == {"web": "maint"}


def test_a_single_instance_that_fails_becomes_critical_counting_from_the_shutdown(host):
    host.registry.register("db", {"check": {"ttl": "10s"}})
    host.registry.report("db")
    host.reboot(away=LIMIT / 2)
    host.registry.report("web")
    host.restart()
    host.cluster.run(5)
    assert host.healths() == {"db": "maint", "web": "passing"}
    assert host.outages(after=LIMIT / 2) == {}
    assert host.healths() == {"db": "critical", "web": "passing"}
    host.registry.set_maintenance("db", enable=True)
    host.cluster.run(1)
    assert host.healths()["db"] == "maint"


@pytest.mark.parametrize("has_instance", [True, False])
def test_the_steps_of_a_deploy_share_one_limit(host, has_instance):
    host.registry.withdraw(DEPLOY)
    if not has_instance:
        host.registry.deregister("web")
    assert host.outages(after=LIMIT - 5) == {}
    host.registry.withdraw(Withdrawal(author="deploy", service="web", reason="it has failed"))
    assert host.outages(after=10)["return", "web"].endswith("it has failed")
    assert "critical" not in host.healths().values()
    host.registry.release(DEPLOY)
    host.registry.withdraw(DEPLOY)
    assert host.outages() == {}


@pytest.mark.parametrize("scope", ["web", ""])
def test_nothing_is_down_while_a_person_keeps_it_withdrawn(host, scope):
    host.registry.withdraw(DEPLOY)
    host.registry.set_maintenance(scope, enable=True)
    assert host.outages(after=2 * LIMIT) == {}
    assert host.tags()[1] is None


def test_a_person_takes_an_overdue_member_out_and_may_ask_for_its_return_in_vain(host):
    host.reboot(away=LIMIT)
    host.registry.set_maintenance("", enable=True)
    assert (host.outages(), host.tags()) == ({}, ("maint", None))
    host.registry.set_maintenance("", enable=False)
    host.registry.set_maintenance("", enable=True)
    host.cluster.run(2 * LIMIT)
    host.registry.report("web", "critical")
    host.registry.end_maintenance_when_passing("")
    assert (host.outages(after=LIMIT - 5), host.tags()) == ({}, ("maint", "expected"))
    assert [*host.outages(after=10)] == [("return", "member")]


def test_a_container_that_was_removed_is_not_waited_for(host):
    host.registry.provide("idle", {"app": ProvidedInstance({}, keeps_maintenance=True)})
    host.registry.set_maintenance("app", enable=True, until_restart=True)
    host.registry.provide("idle", {})
    assert host.outages(after=2 * LIMIT) == {}


def test_a_reload_moves_the_limit(host):
    host.registry.withdraw(DEPLOY)
    host.registry.return_timeout = 5
    assert [*host.outages(after=6)] == [("return", "web")]


@pytest.mark.parametrize("since", [{}, {"shutdown node": 1e12}], ids=["none", "future"])
def test_without_a_usable_date_the_limit_counts_from_the_start(host, since):
    host.registry.set_maintenance("", enable=True, until_restart=True)
    host.cluster.run(LIMIT)
    host.cluster.stop("n1")
    stored = json.loads((file := host.folder / "services.json").read_text())
    stored["state"]["since"] = since
    file.write_text(json.dumps(stored))
    host.cluster.restart("n1")
    assert host.outages(after=LIMIT - 15) == {}
    if not since:
        host.restart()
    assert [*host.outages(after=20)] == [("return", "member")]


def test_the_mark_goes_when_a_person_deletes_health(host):
    host.reboot()
    host.cluster.plugin("idle").agent.update_tags({}, delete=["health"])
    host.cluster.run(2)
    assert host.tags() == (None, None)


@pytest.mark.parametrize("source", ["plugin", "program"])
def test_a_critical_check_of_the_member_is_an_outage_except_in_maintenance(host, source):
    if source == "plugin":
        host.cluster.load("health", checks={"disk": {"ttl": "1s"}})
    else:
        host.registry.register_check("", {"id": "disk", "ttl": "1s"})
    assert [*host.outages(after=3)] == [("check", "disk")]
    host.registry.set_maintenance("", enable=True)
    assert host.outages() == {}
    host.registry.set_maintenance("", enable=False)
    assert [*host.outages()] == [("check", "disk")]


def test_the_command_that_ends_overdue_maintenance_quotes_the_instance(host):
    host.registry.register("web shop", TTL)
    host.registry.set_maintenance("web shop", enable=True, until_restart=True)
    host.cluster.run(LIMIT + 1)
    (problem,) = (it for it in host.cluster.plugin("idle").agent.problems() if it.kind == "return")
    assert "serfctl maint -disable -service 'web shop'" in problem.remedy
