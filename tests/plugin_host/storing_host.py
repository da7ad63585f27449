"""A `PluginHost` with a daemon's journals and threads, on a clock that the test moves."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from twisted.internet.task import Clock

from serfd.agent.agent import Agent
from serfd.config.durations import DefaultSeconds
from serfd.plugin_host.durable.journal import FILE, SqliteJournal
from serfd.plugin_host.durable.syncer import Syncer
from serfd.plugin_host.host import PluginHost
from serfd.plugin_host.loader import LoadedPlugin
from serfd.sim.cluster import Cluster
from serfd.system.storage.writer import eagerly
from serfd.testing.virtual_machine import VirtualMachine


class ClockMachine(VirtualMachine):
    """Its reactor is a `Clock`, which the test moves while the cluster stands still."""

    def __init__(self, cluster: Cluster, clock: Clock) -> None:
        super().__init__(cluster, cluster.processes["n1"])
        self.reactor = clock

    def call_soon(self, function, *args) -> None:
        self.reactor.callLater(0, function, *args)

    def end(self) -> None:
        self.driver.stop()
        self.threads.end()


@contextmanager
def storing_host(agent: Agent, clock: Clock, **options: Any) -> Iterator[PluginHost]:
    """Yield a host that stores and syncs its plugins' events, as that of a daemon does."""

    def open_journal(plugin: LoadedPlugin) -> SqliteJournal:
        path = plugin.agent.state_dir / FILE
        in_thread = eagerly(agent.in_thread)
        journal = SqliteJournal(path, clock, in_thread, syncer=syncer, is_required=plugin.durable)
        journals.callback(journal.abandon)
        return journal

    syncer = Syncer(None, clock, agent.in_thread)
    with ExitStack() as journals:
        limit = DefaultSeconds(30)
        yield PluginHost(agent, clock, hook_timeout=limit, journal=open_journal, **options)
