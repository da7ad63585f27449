"""Withdrawals have an author and a scope, and are stored so that other releases find them."""

import json

import pytest

from serfd.features.services.definitions import Definitions
from serfd.features.services.services_file import Converted, as_json, from_json
from serfd.features.services.withdrawals import WITHDRAWALS_MAX, WithdrawalSet
from serfd.hooks import CommandError, ProvidedInstance, Withdrawal
from serfd.protocol.formats import Unknowns
from tests.plugins.agents import Idle

RUN = "0123456789abcdef"
FAILED = f"deploy {RUN} has failed (job deploy)"
DEPLOY = Withdrawal(author="deploy", service="web", reason=FAILED, run=RUN, step="failed")


class Host:
    """n1, whose plugin provides containers of the service `web`."""

    def __init__(self, cluster, folder):
        self.cluster, self.file = cluster, folder / "services.json"
        cluster.load(Idle)

    @property
    def registry(self):
        return self.cluster.plugin("idle").agent.registry

    def has(self, *ids):
        """Let exactly these containers run; return those that are announced as withdrawn."""
        container = ProvidedInstance({"name": "Web"}, keeps_maintenance=True)
        assert self.registry.provide("idle", dict.fromkeys(ids, container)) == {}
        self.cluster.settle()
        return [each.id for each in self.cluster.member("n1").services if each.health == "maint"]

    def restart(self):
        self.cluster.settle()
        self.cluster.restart("n1")

    def stored(self):
        self.cluster.settle()
        return json.loads(self.file.read_text())["state"]


@pytest.fixture
def host(serf_cluster, tmp_path):
    return Host(serf_cluster(1, state_dir=tmp_path), tmp_path)


def test_a_service_is_withdrawn_with_the_instances_that_appear_later(host):
    host.has("a")
    host.registry.set_maintenance("WEB", enable=True, reason="why")
    assert (host.has(), host.registry.maintenance()) == ([], {})
    host.restart()
    assert (host.has("b", "c"), host.registry.maintenance()) == (
        ["b", "c"],
        {"b": "why", "c": "why"},
    )
    host.has()
    host.registry.set_maintenance("web", enable=False)
    assert host.has("b") == []


def test_a_name_that_is_neither_an_id_nor_a_service_is_refused(host):
    with pytest.raises(LookupError, match="no instance 'wbe'"):
        host.registry.set_maintenance("wbe", enable=True)


def test_a_container_keeps_its_maintenance_while_it_is_gone(host):
    host.has("a", "b")
    host.registry.set_maintenance("a", enable=True)
    host.has("b")
    host.restart()
    host.has("b")
    assert host.has("a", "b") == ["a"]
    host.has()
    host.registry.set_maintenance("a", enable=False)
    assert host.has("a") == []


@pytest.mark.parametrize("name", ["a", "web"])
def test_a_deploy_ends_only_its_own_withdrawal_and_an_operator_all(host, name):
    host.has("a")
    host.registry.withdraw(DEPLOY)
    host.registry.set_maintenance(name, enable=True, reason="bad build")
    host.registry.release(DEPLOY)
    assert (host.has("a"), host.registry.maintenance()) == (["a"], {"a": "bad build"})
    host.registry.withdraw(DEPLOY)
    host.registry.set_maintenance(name, enable=False)
    assert (host.has("a"), host.registry.withdrawals()) == ([], [])


@pytest.mark.parametrize("waits", [False, True])
def test_an_operator_returns_the_instances_of_a_service_one_by_one(host, waits):
    def end(instance):
        if waits:
            host.registry.end_maintenance_when_passing(instance)
        else:
            host.registry.set_maintenance(instance, enable=False)

    host.has("a", "b")
    host.registry.withdraw(DEPLOY)
    end("a")
    assert host.has("a", "b") == ["b"]
    end("b")
    assert (host.has("a", "b", "c"), host.registry.withdrawals()) == ([], [])


def test_the_end_of_a_shutdown_leaves_what_a_deploy_has_withdrawn(host):
    host.registry.withdraw(Withdrawal(author="deploy", reason=FAILED))
    host.registry.set_maintenance("", enable=True, until_restart=True)
    host.restart()
    host.cluster.run(1)
    assert [each.author for each in host.registry.withdrawals()] == ["deploy"]
    assert host.cluster.member("n1").tags["health"] == "maint"


def test_a_deploy_does_not_delete_a_tag_that_was_set_by_hand(host):
    host.cluster.update_tags("n1", health="maint")
    host.registry.withdraw(Withdrawal(author="deploy"))
    host.registry.release(Withdrawal(author="deploy"))
    assert host.cluster.member("n1").tags["health"] == "maint"


@pytest.mark.parametrize(
    "withdrawal", [Withdrawal(author="me"), Withdrawal(author="deploy", instance="a", service="b")]
)
def test_an_invalid_withdrawal_is_refused(host, withdrawal):
    with pytest.raises(ValueError, match=r"author|not of both"):
        host.registry.withdraw(withdrawal)


def test_their_number_has_a_limit():
    full = WithdrawalSet(
        Withdrawal(author="deploy", service=f"s{n}") for n in range(WITHDRAWALS_MAX)
    )
    full.add(Withdrawal(author="deploy", service="s0", step="failed"))
    with pytest.raises(CommandError, match="the limit"):
        full.add(DEPLOY)


# Other releases.


def test_each_covered_instance_is_stored_even_before_its_plugin_has_provided_it(host):
    host.registry.withdraw(DEPLOY)
    host.has("a")
    host.restart()
    host.registry.register("other", {})
    stored = host.stored()
    assert (stored["maintenance"], stored["plugins"]) == ({"a": FAILED}, {"a": "idle"})


@pytest.mark.parametrize("later", [{}, {"withdrawals": {"version": 2, "entries": "anything"}}])
def test_the_reasons_of_another_release_become_withdrawals(later):
    running = f"deploy {RUN} is under way (job a b)"
    stored = {
        "instances": {}, "checks": {}, "maintenance": {"a": "why", "b": running, "c": FAILED},
        "until_restart": {"": "reboot"}, "is_drained": True,
    }  # fmt: skip
    _, maintenance, _ = from_json({**stored, **later}, Unknowns(), Converted())
    assert [
        (it.instance, it.author, it.run, it.job, it.step) for it in maintenance.withdrawals
    ] == [
        ("a", "operator", "", "", ""),
        ("b", "deploy", RUN, "a b", "running"),
        ("c", "deploy", RUN, "deploy", "failed"),
        ("", "shutdown", "", "", ""),
    ]
    assert stored.items() <= as_json(Definitions(), maintenance, {}, Converted()).items()


def test_an_operators_reason_that_reads_like_a_deploys_stays_an_operators(host):
    host.has("a")
    host.registry.set_maintenance("a", enable=True, reason=FAILED)
    host.restart()
    assert [each.author for each in host.registry.withdrawals()] == ["operator"]
