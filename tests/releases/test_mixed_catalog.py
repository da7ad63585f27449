"""A cluster with the last release shares its services both ways, also those of a large host."""

import pytest

from serfd.client import connect
from tests.end_to_end.processes import agents, until_is
from tests.interop.released_nodes import serfctl, start_release

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

TAGS = [f"{number}=" + "no\xa0break " * 8 for number in range(8)]
"""About 1 kB with its escapes, so that 100 instances need an excerpt for their digest."""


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


def test_each_release_follows_the_services_of_the_other(agents, start_release):
    ours, theirs = instances("new", 100), instances("old", 100)
    new = agents.start("serfd", "new", config={"services": ours})
    old = start_release("old", config={"services": theirs})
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
    for agent in new, old:
        assert "does not know" not in serfctl(agent, "status").stdout
