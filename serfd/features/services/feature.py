"""`ServicesFeature`: attaches this node's services to the agent."""

from collections.abc import Callable, Container, Mapping
from typing import Any

from twisted.internet.defer import Deferred

from serfd.agent import asking
from serfd.agent.agent import Agent
from serfd.agent.feature import Feature
from serfd.agent.feature_hooks import hookimpl
from serfd.config.settings import Config
from serfd.features.services.check_output import CHECK_OUTPUT, output_of
from serfd.features.services.registry import Registry
lazy from serfd.features.services.rpc_commands import commands
lazy from serfd.rpc.commands import RpcCommand


class ServicesFeature(Feature):
    """This node's service instances, with their checks and maintenance."""

    def __init__(self, agent: Agent, config: Config) -> None:
        super().__init__(agent, config)
        self.registry = Registry(agent, agent.history.add)
        asking.answer(agent, CHECK_OUTPUT, lambda _, id_: output_of(self.registry, id_, agent.tags))

    @hookimpl
    def configure(self, config: Config) -> None:
        """Take the setting `return_timeout`."""
        self.registry.return_timeout = config.return_timeout

    @hookimpl
    def start(self, config: Config) -> None:
        """Publish the configured and the stored instances."""
        self.registry.start(config.services, config.state_dir)

    @hookimpl
    def rpc_commands(self) -> "Mapping[str, RpcCommand]":
        """Return the commands on instances and their maintenance."""
        return commands(self.registry)

    @hookimpl
    def prepare_reload(self, config: Config) -> Callable[[], None]:
        """Check the configured instances, and return a function that publishes them."""
        return self.registry.prepare(config.services)

    @hookimpl
    def keep_providers(self, plugins: Container[str]) -> None:
        """Remove the instances and node checks that plugins other than these have provided."""
        self.registry.keep_providers(plugins)

    @hookimpl
    def stop(self) -> Deferred[Any]:
        """Stop the checks, and store the instances."""
        return self.registry.stop()
