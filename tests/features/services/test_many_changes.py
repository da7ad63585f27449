"""A change recomputes only what it touches, and the result is that of starting afresh."""

from random import Random

import pytest

from serfd.hooks import differences
from tests.plugins.agents import Idle

STATUSES = ("passing", "warning", "critical")


class Node:
    """n1's registry, beside plain tables of what it was told."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.ports, self.owners, self.statuses = {}, {}, {}
        cluster.load(Idle)

    @property
    def registry(self):
        return self.cluster.plugin("idle").agent.registry

    def change(self, random):
        instance, check = random.choice("abcde"), random.choice("uvwxyz")
        table = {"id": check, "ttl": "1h"}
        match random.choice(("register", "register", "check", "report", "uncheck", "remove")):
            case "register":
                self.ports[instance] = port = random.randrange(2)
                self.registry.register(instance, {"port": port, "check": table}, take_ids=True)
                self.owners = {k: v for k, v in self.owners.items() if v != instance}
                self.owners[check] = instance
            case "check" if instance in self.ports:
                self.registry.register_check(instance, table, take_ids=True)
                self.owners[check] = instance
            case "report" if self.owners:
                check = random.choice(sorted(self.owners))
                self.statuses[check] = random.choice(STATUSES)
                self.registry.report(check, self.statuses[check])
            case "uncheck":
                self.registry.deregister_check(check)
                self.owners.pop(check, None)
            case "remove":
                self.registry.deregister(instance)
                self.ports.pop(instance, None)
                self.owners = {k: v for k, v in self.owners.items() if v != instance}
        self.statuses = {each: self.statuses.get(each, "critical") for each in self.owners}

    def expected(self):
        found = {}
        for instance, port in self.ports.items():
            checks = tuple(sorted(k for k, v in self.owners.items() if v == instance))
            worst = max(map(self.statuses.get, checks), key=STATUSES.index, default="passing")
            found[instance] = port, checks, worst
        return found

    def announced(self):
        self.cluster.settle()
        return {it.id: (it.port, it.checks, it.health) for it in self.cluster.member("n1").services}


@pytest.mark.parametrize("seed", [1, 2])
def test_what_is_announced_and_stored_follows_any_series_of_changes(serf_cluster, tmp_path, seed):
    cluster, random = serf_cluster(1, state_dir=tmp_path), Random(seed)
    node = Node(cluster)
    for step in range(1, 121):
        had, before = node.expected(), cluster.member("n1")
        node.change(random)
        has = node.expected()
        assert node.announced() == has
        assert {each.id: each.status for each in node.registry.checks()} == node.statuses
        changed = {each.name for each in differences(before, cluster.member("n1"))}
        assert changed == {each for each in had | has if had.get(each) != has.get(each)}
        if step % 40 == 0:
            cluster.restart("n1")
            assert node.announced() == has
