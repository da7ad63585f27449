"""Instances that belong to a plugin."""

import pytest

from serfd.hooks import CommandError, ProvidedInstance
from serfd.protocol.wire.excerpts import DEFINITIONS_MAX
from serfd.protocol.wire.service_messages import WHOLE_MAX
from serfd.protocol.wire.service_rows import INSTANCES_MAX
from tests.plugins.agents import agent_in

WEB = ProvidedInstance({"port": 80})


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    cluster = serf_cluster(2, state_dir=tmp_path)
    agent_in(cluster)
    return cluster


def registry(cluster):
    return cluster.plugin("idle").agent.registry


def provide(cluster, **instances):
    return registry(cluster).provide("idle", instances)


def seen(cluster):
    cluster.run(2)
    return {each.id: each.health for each in cluster.member("n1", seen_by="n2").services}


def test_each_call_replaces_all_instances_of_the_plugin_and_no_others(cluster):
    registry(cluster).register("own", {})
    registry(cluster).provide("other", {"theirs": WEB})
    provide(cluster, a=WEB, b=WEB)
    assert provide(cluster, b=WEB, c=WEB) == {}
    assert seen(cluster).keys() == {"own", "theirs", "b", "c"}


def test_they_are_not_stored(cluster):
    provide(cluster, a=WEB)
    registry(cluster).register("own", {})
    cluster.settle()
    cluster.restart("n1")
    assert seen(cluster).keys() == {"own"}


def test_they_outlast_a_replacement_of_their_plugin_but_not_its_removal(cluster):
    provide(cluster, a=WEB)
    cluster.reload("idle", hook_timeout="7s")
    assert seen(cluster) == {"a": "passing"}
    cluster.unload("idle")
    assert seen(cluster) == {}


def test_the_verdict_of_the_plugin_is_a_check_that_nobody_else_can_report_for(cluster):
    provide(cluster, a=ProvidedInstance({}, "critical", "it is\nstarting"))
    assert seen(cluster) == {"a": "critical"}
    assert [(it.id, it.output) for it in registry(cluster).checks()] == [
        ("idle:a", "it is starting")
    ]
    with pytest.raises(CommandError):
        registry(cluster).report("idle:a")
    provide(cluster, a=ProvidedInstance({}, "passing"))
    assert seen(cluster) == {"a": "passing"}


@pytest.mark.parametrize(
    ("table", "why"),
    [
        ({"port": -1}, "port"),
        ({"check": {"command": "true"}}, "command is allowed only in serfd's configuration"),
        ({"check": {"ttl": "1s", "deregister_after": "1m"}}, "deregister_after is only for"),
        ({"check": {"ttl": "1s", "id": "service:own"}}, "'service:own' is already in use"),
        ({"tags": ["x" * DEFINITIONS_MAX]}, "shorten their tags"),
    ],
)
def test_an_instance_that_is_refused_affects_no_other(cluster, table, why):
    registry(cluster).register("own", {"check": {"ttl": "1h"}})
    refused = provide(cluster, a=ProvidedInstance(table), b=WEB, own=WEB)
    assert refused.keys() == {"a", "own"}
    assert why in refused["a"]
    assert seen(cluster) == {"b": "passing", "own": "critical"}


def test_without_room_for_all_those_that_are_there_stay_and_the_largest_wait(cluster):
    large = ProvidedInstance({"tags": ["x" * (WHOLE_MAX // 9)]})
    eight = {f"z{number}": large for number in range(8)}
    assert provide(cluster, **eight) == {}
    assert provide(cluster, a=large, b=WEB, **eight).keys() == {"a"}
    assert seen(cluster).keys() == {"b", *eight}
    assert provide(cluster, a=large, b=WEB) == {}


def test_a_program_cannot_displace_them(cluster):
    assert len(provide(cluster, **{f"i{n}": WEB for n in range(INSTANCES_MAX + 2)})) == 2
    with pytest.raises(CommandError, match="at most 256 instances"):
        registry(cluster).register("own", {})


@pytest.mark.parametrize(
    "change",
    [
        lambda it: it.register("a", {}),
        lambda it: it.deregister("a"),
        lambda it: it.register_check("a", {"id": "more", "ttl": "1h"}),
        lambda it: it.register_check("", {"id": "idle:a", "ttl": "1h"}),
        lambda it: it.deregister_check("idle:a"),
    ],
)
def test_a_program_cannot_change_them(cluster, change):
    provide(cluster, a=ProvidedInstance({}, "passing"))
    with pytest.raises(CommandError, match="'a' belongs to the plugin 'idle'"):
        change(registry(cluster))


def test_maintenance_outlasts_a_restart_unless_the_instance_is_gone_then(cluster):
    provide(cluster, a=WEB, b=WEB)
    for instance in "ab":
        registry(cluster).set_maintenance(instance, enable=True)
    for _ in range(2):
        cluster.settle()
        cluster.restart("n1")
    provide(cluster, a=WEB)
    provide(cluster, a=WEB, b=WEB)
    assert seen(cluster) == {"a": "maint", "b": "passing"}
