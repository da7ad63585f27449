"""No failure to store holds back a withdrawal, and each such failure is one of the problems."""

import pytest

from serfd.base.errors import CommandError, NotStored
from serfd.hooks import Owners
from serfd.system.storage.disk_deadline import WRITE_TIME_MAX
from serfd.system.storage.state_file import RETRY
from serfd.system.storage.tags_file import load_tags
from tests.agent.outcomes import outcome
from tests.features.services.hanging_disk import HangingDisk
from tests.plugins.agents import agent_in

TTL = {"ttl": "1h"}
FILES = ("tags", "services.json", "service-reports.json", "health/reports.json")


class FullDisk:
    """Lets every write fail: a directory is in the way of the file's next version."""

    def __init__(self, folder):
        self._obstacles = [folder / f"{name}.new" for name in FILES]

    def fail(self, agent):
        for each in self._obstacles:
            each.mkdir(parents=True)

    def recover(self):
        for each in self._obstacles:
            each.rmdir()


@pytest.fixture(params=[FullDisk, HangingDisk])
def disk(request, tmp_path):
    return request.param(tmp_path)


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    return serf_cluster(2, state_dir=tmp_path, tags_file=tmp_path / "tags")


@pytest.fixture
def agent(cluster):
    """That of n1, whose checks pass: the plugin's `app`, `disk` of the node, and that of `web`."""
    cluster.load("health", checks={"app": TTL}, hold="0s")
    agent = agent_in(cluster)
    agent.update_tags({"role": "db"})
    agent.registry.register("web", {"check": TTL})
    agent.registry.register_check("", TTL | {"id": "disk"})
    for check in ("web", "disk"):
        agent.registry.report(check)
    cluster.query("_health", "app passing")
    cluster.run(2)
    return agent


def seen(cluster):
    member = cluster.member("n1", seen_by="n2")
    services = {each.id: each.health for each in member.services}
    return {"health": member.tags["health"], "role": member.tags.get("role")} | services


def unwritable(agent):
    return [each.cause for each in agent.problems() if each.kind == "file"]


WITHDRAWALS = {
    "a check of the plugin": (
        lambda a: a.query("_health", b"app critical") and None,
        {"health": "critical"},
    ),
    "a check of the node": (
        lambda a: a.registry.report("disk", "critical"),
        {"health": "critical"},
    ),
    "a check of a service": (lambda a: a.registry.report("web", "critical"), {"web": "critical"}),
    "maintenance": (lambda a: a.registry.set_maintenance("", enable=True), {"health": "maint"}),
    "that of a service": (
        lambda a: a.registry.set_maintenance("web", enable=True),
        {"web": "maint"},
    ),
    "that by hand": (lambda a: a.update_tags({"health": "maint"}), {"health": "maint"}),
    "deregistration": (lambda a: a.registry.deregister("web"), {"web": None}),
    "a failure with its reason": (
        lambda a: a.update_tags({"health": "maint", "why": "disk"}),
        {"health": "maint"},
    ),
    "a plugin's own kind": (
        lambda a: a.update_tags({"role": "none"}, store_first=False),
        {"role": "none"},
    ),
    "a deleted role": (lambda a: a.update_tags({}, delete=["role"]), {"role": None}),
}


def lasting(tags):
    """Return the tags without the result of the node's checks, which is never stored."""
    return {tag: value for tag, value in tags.items() if tag != "health" or value == "maint"}


@pytest.mark.parametrize("name", WITHDRAWALS)
def test_a_withdrawal_is_announced_at_once_and_stored_later(cluster, agent, disk, tmp_path, name):
    withdraw, change = WITHDRAWALS[name]
    assert seen(cluster) == {"health": "passing", "role": "db", "web": "passing"}
    disk.fail(agent)
    results = []
    if (command := withdraw(agent)) is not None:
        command.addErrback(lambda failure: results.append(failure.type))
    cluster.run(1)
    assert {key: seen(cluster).get(key) for key in change} == change
    cluster.run(WRITE_TIME_MAX)
    assert results == ([] if command is None else [NotStored])
    assert unwritable(agent)[0].startswith(f"cannot write {tmp_path}")
    disk.recover()
    cluster.run(RETRY)
    assert unwritable(agent) == []
    assert load_tags(str(tmp_path / "tags")) == lasting(agent.tags)
    if "role" not in change:  # a simulated node does not read its tags file
        cluster.fail("n1")
        cluster.restart("n1")
        cluster.run(1)
        assert {key: seen(cluster).get(key) for key in change} == change


@pytest.mark.parametrize(
    ("before", "tags", "delete"),
    [
        ({}, {"role": "primary"}, []),
        ({}, {"primary": "yes"}, ["role"]),
        ({"health": "maint"}, {}, ["health"]),
        ({"health": "maint"}, {"health": "critical"}, []),
        ({"health": "maint"}, {"health": "maint", "role": "primary"}, []),
    ],
)
def test_any_other_change_of_tags_that_fails_changes_nothing(
    cluster, agent, disk, tmp_path, before, tags, delete
):
    agent.update_tags(before)
    cluster.run(1)
    unchanged = dict(agent.tags)
    disk.fail(agent)
    command = agent.update_tags(tags, delete=delete)
    assert agent.tags == unchanged
    cluster.run(WRITE_TIME_MAX + 1)
    error = outcome(command)
    assert type(error) is CommandError
    assert str(error).startswith(f"the tags are unchanged: cannot write {tmp_path}")
    disk.recover()
    cluster.run(RETRY)
    assert agent.tags == unchanged
    assert load_tags(str(tmp_path / "tags")) == lasting(unchanged)
    assert unwritable(agent) == []


def test_changes_of_tags_keep_their_order_on_a_slow_disk(cluster, agent, tmp_path):
    disk = HangingDisk(tmp_path)
    disk.fail(agent)
    first = agent.update_tags({"role": "primary", "step": "1"})
    agent.update_tags({"step": "2"}).addErrback(lambda _: None).cancel()
    agent.update_tags({}, delete=["role"])
    cluster.run(1)
    disk.recover()
    cluster.run(1)
    assert outcome(first) is None
    assert agent.tags == {"health": "passing", "step": "2"}
    assert load_tags(str(tmp_path / "tags")) == {"step": "2"}


def test_a_change_that_loses_its_room_while_it_waits_leaves_the_file(cluster, agent, tmp_path):
    disk = HangingDisk(tmp_path)
    disk.fail(agent)
    first = agent.update_tags({"a": "x" * 300})
    agent.update_tags({"b": "x" * 300}, store_first=False)
    disk.recover()
    cluster.run(1)
    assert "exceeds limit" in str(outcome(first))
    assert load_tags(str(tmp_path / "tags")).keys() == lasting(agent.tags).keys() == {"role", "b"}


def test_a_node_that_recovers_says_so_on_a_failing_disk(cluster, agent, disk):
    disk.fail(agent)
    for status in ("critical", "passing"):
        agent.registry.report("disk", status)
        cluster.run(1)
        assert seen(cluster)["health"] == status
    disk.recover()


def test_a_node_starts_as_critical_on_a_full_disk(cluster, agent, tmp_path):
    cluster.query("_health", "app critical")
    FullDisk(tmp_path).fail(agent)
    cluster.restart("n1")
    assert seen(cluster)["health"] == "critical"


def test_an_owner_says_each_time_that_it_is_unfit(cluster, agent, disk):
    owners = Owners(agent, sticky=True)
    disk.fail(agent)
    for is_fit in (False, True, False):
        owners.set_fit("job", is_fit=is_fit)
        cluster.run(WRITE_TIME_MAX + 1)
        tags = cluster.member("n1", seen_by="n2").tags
        assert any(tag.startswith("unfit") for tag in tags) != is_fit
    assert cluster.stats("idle").errors == 0
    disk.recover()


def test_a_stop_waits_for_the_tags_file(cluster, agent, tmp_path):
    disk = HangingDisk(tmp_path)
    disk.fail(agent)
    for value in "12":
        agent.update_tags({"step": value})
    cluster.run(1)
    stopped = agent._agent.stop()
    assert not stopped.called
    disk.recover()
    cluster.run(0)
    outcome(stopped)
    assert load_tags(str(tmp_path / "tags"))["step"] == "2"
