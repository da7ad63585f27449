"""The methods by which a plugin changes the cluster."""

from typing import Any

import pytest

from serfd.hooks import Agent, UserEvent, hookimpl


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
