"""What a daemon makes of a `services.json` that a later release has written."""

import json

import pytest

from serfd.system.storage.open_files import LOOK_INTERVAL
from tests.plugins.agents import Idle


class Host:
    """n1 has the instances `api` and `db`. An operator has withdrawn `db`, which has a check."""

    def __init__(self, cluster, folder):
        self.cluster, self.path = cluster, folder / "services.json"
        cluster.load(Idle)
        self.registry.register("api", {"port": 81})
        self.registry.register("db", {"port": 82, "check": {"ttl": "1h", "status": "passing"}})
        self.registry.set_maintenance("db", enable=True, reason="repair")
        cluster.run(1)

    @property
    def registry(self):
        return self.cluster.plugin().agent.registry

    def restart_with(self, change):
        self.cluster.stop()
        content = json.loads(self.path.read_text())
        change(content["state"])
        self.path.write_text(json.dumps(content))
        self.cluster.restart("n1")

    def written_again(self):
        self.registry.register("other", {})
        self.registry.deregister("other")
        self.cluster.run(1)
        return json.loads(self.path.read_text())["state"]

    def healths(self):
        self.cluster.run(1)
        return {each.id: each.health for each in self.cluster.member("n1").services}

    def unknown(self):
        self.cluster.run(1)
        problems = self.cluster.plugin().agent.problems()
        return " ".join(each.cause for each in problems if each.kind == "format")


@pytest.fixture
def host(serf_cluster, tmp_path):
    return Host(serf_cluster(1, state_dir=tmp_path), tmp_path)


@pytest.mark.parametrize("form", ["check", "exact", "whole"])
def test_an_unknown_key_of_a_check_is_kept_until_the_check_is_registered_anew(host, form):
    later = {"ttl": "1h", "status": "passing", "later_key": 1}
    host.restart_with(lambda state: state["checks"]["service:db"].update({form: later}))
    assert host.healths() == {"api": "passing", "db": "maint"}
    assert [each.status for each in host.registry.checks()] == ["passing"]
    assert host.written_again()["checks"]["service:db"][form] == later
    assert f"checks/service:db/{form}/later_key is ignored" in host.unknown()
    host.registry.register("db", {"check": {"ttl": "2h"}})
    assert (host.unknown(), "later_key" in host.path.read_text()) == ("", False)


def test_a_check_of_an_unknown_kind_keeps_its_instance_critical(host):
    later = {"instance": "api", "check": {"icmp": "10.0.0.1"}}
    host.restart_with(lambda state: state["checks"].update(ping=later))
    assert host.healths() == {"api": "critical", "db": "maint"}
    assert host.written_again()["checks"]["ping"] == later
    assert "checks/ping/check is left out (check 'ping': expected one of the" in host.unknown()
    host.registry.deregister("api")
    assert ("ping" in host.written_again()["checks"], host.unknown()) == (False, "")


def test_a_check_of_an_unknown_kind_gives_the_node_only_a_warning(host):
    later = {"instance": "", "check": {"icmp": "10.0.0.1"}}
    host.restart_with(lambda state: state["checks"].update(ping=later))
    host.cluster.run(60)
    assert host.cluster.member("n1").tags["health"] == "warning"


def test_an_unreadable_instance_returns_with_its_check_and_its_maintenance(host):
    host.restart_with(lambda state: state["instances"]["db"].update(port="later"))
    assert host.healths() == {"api": "passing"}
    assert "instances/db is left out" in host.unknown()
    host.written_again()
    host.restart_with(lambda state: state["instances"]["db"].update(port=82))
    assert (host.healths(), host.unknown()) == ({"api": "passing", "db": "maint"}, "")
    assert [each.id for each in host.registry.checks()] == ["service:db"]


def test_a_new_registration_replaces_an_unreadable_instance_and_its_checks(host):
    host.restart_with(lambda state: state["instances"]["db"].update(port="later"))
    host.registry.register("db", {"port": 83})
    state = host.written_again()
    assert (state["instances"]["db"]["port"], state["checks"], host.unknown()) == (83, {}, "")


def test_an_unreadable_instance_can_be_deregistered(host):
    host.restart_with(lambda state: state["instances"]["db"].update(port="later"))
    host.registry.deregister("db")
    state = host.written_again()
    assert (list(state["instances"]), state["checks"], host.unknown()) == (["api"], {}, "")


def test_an_unknown_field_stays_with_its_instance(host):
    fields = {"api": {"later_field": "a"}}
    host.restart_with(lambda state: state.update(fields=fields))
    assert (host.healths()["api"], host.written_again()["fields"]) == ("passing", fields)
    assert "fields/api/later_field is ignored" in host.unknown()
    host.registry.deregister("api")
    assert ("fields" in host.written_again(), host.unknown()) == (False, "")


def test_an_unknown_key_of_a_withdrawal_outlasts_a_new_reason(host):
    host.restart_with(lambda state: state["withdrawals"]["entries"][0].update(later_key=1))
    host.registry.set_maintenance("db", enable=True, reason="still")
    (stored,) = host.written_again()["withdrawals"]["entries"]
    assert (stored["reason"], stored["later_key"]) == ("still", 1)


@pytest.mark.parametrize(
    "change",
    [
        lambda state: state["withdrawals"]["entries"][0].update(author="later author"),
        lambda state: state["withdrawals"].update(version=2, entries="later author"),
    ],
)
def test_an_instance_stays_in_maintenance_if_its_withdrawal_is_unreadable(host, change):
    host.restart_with(change)
    assert host.registry.maintenance() == {"db": "repair"}
    host.registry.set_maintenance("db", enable=False)
    assert "later author" in json.dumps(host.written_again())
    host.cluster.restart("n1")
    assert (host.healths()["db"], "withdrawals" in host.unknown()) == ("passing", True)


def test_a_file_that_was_set_aside_is_named_until_it_is_deleted(host):
    host.restart_with(lambda state: state.pop("instances"))
    host.cluster.restart("n1")
    assert "was set aside as services.unreadable" in host.unknown()
    host.path.with_suffix(".unreadable").unlink()
    host.cluster.run(LOOK_INTERVAL)
    assert host.unknown() == ""


def test_unknown_results_of_checks_go_stale_with_the_known_ones(host):
    host.cluster.stop()
    path = host.path.with_name("last-health.json")
    content = json.loads(path.read_text())
    content["state"]["healthy"]["gone"] = "later status"
    path.write_text(json.dumps(content))
    host.cluster.restart("n1")
    assert "healthy/gone is left out" in host.unknown()
    host.cluster.run(60)
    assert host.unknown() == ""
    host.cluster.stop()
    assert "later status" not in path.read_text()
