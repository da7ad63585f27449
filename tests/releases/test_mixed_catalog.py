"""A cluster with older nodes shares its services both ways, also those of a large host."""

import pytest

from serfd.client import connect
from tests.interop.released_nodes import serfctl, start_release
from tests.releases.sources import LAST
from tests.system.processes import agents, until_is

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

TAGS = [f"{number}=" + "no\xa0break " * 8 for number in range(8)]
"""About 1 kB with its escapes: 64 such instances fit into what 0.4.0 reads."""


def instances(prefix, count):
    return {
        f"{prefix}{n:03}": {"name": "web", "port": 8000 + n, "tags": TAGS} for n in range(count)
    }


def passing(tables):
    return {instance: (table["port"], TAGS, "passing") for instance, table in tables.items()}


def seen_by(agent):
    def seen():
        with connect(agent.rpc_addr) as serf:
            return {it.id: (it.port, [*it.tags], it.health) for it in serf.services(stale=True)}

    return seen


@pytest.mark.parametrize("release", ["0.4.0", LAST])
def test_each_release_follows_the_services_of_the_other(agents, start_release, release):
    ours, theirs = instances("new", 5), instances("old", 5)
    new = agents.start("serfd", "new", config={"services": ours})
    old = start_release(release, "old", config={"services": theirs})
    old.join(new)
    expected = passing(ours | theirs)
    for agent in new, old:
        until_is("the first instances", seen_by(agent), expected)

    for agent, prefix in (new, "new"), (old, "old"):
        with connect(agent.rpc_addr) as serf:
            serf.register(f"{prefix}-more", port=81, check={"ttl": "1h"})
        expected[f"{prefix}-more"] = (81, [], "critical")
    for agent in new, old:
        until_is("the further instances", seen_by(agent), expected)
    assert "before 0.5.0" not in serfctl(new, "status").stdout


def test_0_4_0_gets_the_first_instances_of_a_large_host_and_status_says_so(agents, start_release):
    tables = instances("i", 100)
    large = agents.start("serfd", "large", config={"services": tables})
    old = start_release("0.4.0", "old")
    old.join(large)
    until_is("the excerpt", seen_by(old), passing(instances("i", 64)))
    new = agents.start("serfd", "new")
    new.join(old)
    until_is("all instances", seen_by(new), passing(tables))
    status = " ".join(serfctl(large, "status").stdout.split())
    assert "lack 36 instances of this node, from 'i064' on: old" in status

    # Changes beyond the excerpt reach the newer node, and health reaches both.
    with connect(large.rpc_addr) as serf:
        serf.register("last", port=81)
        serf.maintenance("i001", enable=True)
    withdrawn = {"i001": (8001, TAGS, "maint")}
    until_is("the excerpt", seen_by(old), passing(instances("i", 64)) | withdrawn)
    expected = passing(tables) | withdrawn | {"last": (81, [], "passing")}
    until_is("all instances", seen_by(new), expected)
    assert "invalid" not in old.log()
