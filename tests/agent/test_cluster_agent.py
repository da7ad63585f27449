"""The methods by which a plugin changes the cluster."""

from typing import Any

import pytest

from serfd.hooks import Agent, Status, UserEvent, hookimpl


class Joins:
    """Joins what a user event names, as a string or as a list."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.answered: list[int] = []

    @hookimpl
    async def user_event(self, event: UserEvent) -> None:
        text = event.payload.decode()
        self.answered.append(await self.agent.join(text if event.name == "one" else text.split()))


@pytest.mark.parametrize(("name", "addresses", "answered"), [("one", "n2", 1), ("all", "n2 n3", 2)])
def test_one_address_or_several_can_be_joined(
    serf_cluster: Any, name: str, addresses: str, answered: int
) -> None:
    cluster = serf_cluster(3)
    plugin = cluster.load(Joins)
    cluster.user_event(name, addresses)
    assert plugin.answered == [answered]


class Stops:
    """Looks at its own node when it stops."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent
        self.last_status: Status | None = None

    @hookimpl
    def stop(self) -> None:
        self.last_status = self.agent.me.status


@pytest.mark.parametrize("is_pruned", [True, False])
def test_a_node_that_has_left_still_knows_itself_while_it_stops(serf_cluster, is_pruned):
    cluster = serf_cluster(3, tombstone_timeout="1h" if is_pruned else "1s")
    plugin = cluster.load(Stops)
    node = cluster._hosts["n1"]
    node.leave()
    if is_pruned:
        cluster.simulation.force_leave("n1", "n1", prune=True)
    cluster.run(30)
    node.stop()
    assert plugin.last_status is Status.LEFT
