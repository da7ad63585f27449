"""Real agents of the testing kit, for tests of code that plugins use."""

from collections.abc import Mapping
from typing import Any

from serfd.config.settings import Config
from serfd.hooks import Agent, hookimpl
from serfd.plugin_host.loader import LoadedPlugin, Loader
from serfd.testing import SerfCluster


class Idle:
    """A plugin that only keeps its agent."""

    def __init__(self, agent: Agent) -> None:
        self.agent = agent

    @hookimpl
    def start(self) -> None:
        pass


def agent_in(cluster: SerfCluster, plugin: str = "idle", **table: Any) -> Agent:
    """Return the agent of a new plugin with this name that does nothing else."""
    agent: Agent = cluster.load(Idle, plugin, **{"own_process": False} | table).agent
    return agent


def built(tables: Mapping[str, Any], **options: Any) -> list[LoadedPlugin]:
    """Check the settings and build the plugins, but start none. Raises ConfigError."""
    with SerfCluster(1) as cluster:
        return Loader(Config(plugins=dict(tables)), agent_in(cluster)._agent, **options).load()
