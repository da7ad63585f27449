"""Fixtures for three members with a plugin that fails or hangs on demand."""

import pytest

from serfd.hooks import hookimpl
from tests.features.status.overview.waiting import Client

ALL = ["n1", "n2", "n3"]


class Hooks:
    """The plugin `job` handles the event `deploy`, and fails or hangs on chosen members."""

    def __init__(self):
        self.ran, self.broken, self.slow = [], set(), set()
        self.interval = 0.1
        """Seconds after which a slow hook looks whether it may end."""
        hooks = self

        class Job:
            @hookimpl
            async def user_event(self, agent, event):
                if event.name != "deploy":
                    return NotImplemented
                while agent.name in hooks.slow:
                    await agent.sleep(hooks.interval)
                if agent.name in hooks.broken:
                    raise OSError("disk is full")
                hooks.ran.append(agent.name)

        self.plugin = Job


@pytest.fixture
def hooks():
    return Hooks()


@pytest.fixture
def start(serf_cluster, hooks):
    """Returns the `Client` of three members that have the plugin `job`."""
    cluster = serf_cluster(3, hook_timeout="5m")

    def start(on=ALL, **table):
        for member in ALL:
            _ = cluster._hosts[member]  # starts its daemon
        cluster.load(hooks.plugin, "job", on=on, **table)
        return Client(cluster)

    with cluster.errors_allowed():
        yield start
        hooks.slow.clear()
        cluster.close()
