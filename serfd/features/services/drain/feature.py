"""`DrainFeature`: attaches drains to the agent."""

from collections.abc import Callable, Mapping, Sequence

from twisted.internet.defer import Deferred

from serfd.agent import asking
from serfd.agent.agent import Agent
from serfd.agent.feature import Feature
from serfd.agent.feature_hooks import hookimpl
from serfd.config.settings import Config
from serfd.features.services.drain.context import DrainContext
from serfd.features.services.drain.drain_state import DrainState, ShowProgress
from serfd.features.services.drain.drains import Drains
from serfd.features.services.drain.held_resources import HeldResources
from serfd.features.services.drain.order_messages import MaintenanceOrder
from serfd.features.services.drain.orders import Orders
from serfd.features.services.drain.readers import Readers
from serfd.features.services.drain.remote import give_order
from serfd.features.services.drain.topic import DRAINS
from serfd.features.services.feature import ServicesFeature
lazy from serfd.features.services.drain.rpc_commands import commands
lazy from serfd.rpc.commands import RpcCommand


class DrainFeature(Feature):
    """This node's drains, and its share in those of other members."""

    held_resources: Callable[[], HeldResources]
    """Returns the resources that a drain of the node hands over. `FailoverFeature` sets it."""

    def __init__(self, agent: Agent, config: Config) -> None:
        super().__init__(agent, config)
        self._readers: Readers | None = None
        self._context = DrainContext(
            agent,
            ServicesFeature.of(agent).registry,
            readers=lambda: self.readers,
            resources=lambda: self.held_resources(),
        )
        self.drains = Drains(self._context)
        self.orders = Orders(self._context, self.drains, is_allowed=config.remote_maint)
        asking.answer(agent, DRAINS, self.drains.reply)

    @property
    def readers(self) -> Readers:
        """Tells draining members whether this node's plugins have applied a drain.

        It is built at its first use, because other members notice it.
        """
        if self._readers is None:
            agent = self._agent
            self._readers = Readers(agent, agent.watches, lambda: agent.plugins())
        return self._readers

    def change_maintenance(
        self, member: str, order: MaintenanceOrder, progress: ShowProgress | None
    ) -> Deferred[DrainState]:
        """Have `member` begin or end maintenance; see `ClusterAgent.change_maintenance`."""
        return give_order(self._agent, self.orders, member, order, progress)

    @hookimpl
    def configure(self, config: Config) -> None:
        """Take the setting `remote_maint`."""
        self.orders.is_allowed = config.remote_maint

    @hookimpl
    def rpc_commands(self) -> "Mapping[str, RpcCommand]":
        """Return the commands that drain, and the one that makes a client a reader."""
        return commands(self._context, self.drains, self.orders)

    @hookimpl
    def declare_unloaded(self, plugins: Sequence[str], is_start: bool) -> None:  # noqa: FBT001 - pluggy passes it by position
        """Let drains wait for readers whose files were refused."""
        if plugins or self._readers is not None:
            self.readers.declare_unloaded(plugins, is_start=is_start)

    @hookimpl
    def declare_readers(self, reads: Mapping[str, Sequence[str]]) -> None:
        """Announce the services that the plugins read, or that they no longer read any."""
        if any(reads.values()) or self._readers is not None:
            self.readers.declare(reads)

    @hookimpl
    def stop(self) -> None:
        """End this node's drains, and its readers' work for other members."""
        self.drains.stop()
        if self._readers is not None:
            self._readers.stop()
