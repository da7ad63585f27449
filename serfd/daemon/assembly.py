"""`Daemon`: an agent with its plugins, services and history, from their start to their stop.

The process (`serfd.daemon.service`), the testing kit and the sweep all run this one assembly. They
differ in the agent that they pass in, which has their reactor, their driver and their way of
running programs and threads.
"""

import logging
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.agent.mailbox import Journal
from serfd.config.settings import Config
from serfd.daemon.refused_drop_ins import RefusedDropIns
from serfd.daemon.voter_file import VoterFile
from serfd.errors import CommandError
from serfd.host.drop_ins import Refusal
from serfd.host.guest_loop import GuestLoop
from serfd.host.host import PluginHost
from serfd.host.loader import LoadedPlugin, load, load_again
from serfd.net.ports import Opener
from serfd.storage.writer import eagerly

if TYPE_CHECKING:  # imported only by a daemon that has such plugins
    from serfd.host.child.process import Spawn

_log = logging.getLogger("serfd.agent")


class Joining(Protocol):
    """How the node finds the others; see `serfd.agent.joining.ClusterJoin`."""

    def listen(self) -> None:
        """Let others find this node. Raises UnavailableError."""

    async def at_start(self) -> None:
        """Make the joins that the start of the plugins waits for. Raises JoinFailed."""

    async def in_background(self) -> None:
        """Make the joins that nothing waits for. Raises UnavailableError if it gives up."""

    def stop(self) -> None:
        """Stop looking for members."""


class Surroundings(Struct, frozen=True, kw_only=True):
    """What a simulated daemon replaces besides its agent. The defaults are the real things."""

    seconds: Callable[[], float] = time.monotonic
    """The clock that measures how long hooks block."""
    opener: Opener | None = None
    """Opens the plugins' ports."""
    loop: GuestLoop | None = None
    """The plugins' asyncio loop."""
    spawn: "Spawn | None" = None
    """Starts a plugin's own process."""
    stores_history: bool = True
    """Whether the history is kept in `state_dir`, or only in memory."""


REAL = Surroundings()


class Daemon:
    """Call `load`, then start the node's driver, then call `start` and `keep_joining`."""

    def __init__(
        self, config: Config, agent: Agent, joining: Joining, surroundings: Surroundings = REAL
    ) -> None:
        """Connect a plugin host to the agent. No plugin is loaded yet."""
        self.config = config
        """The configuration of the start, or of the last reload."""
        self.agent = agent
        self.plugins: list[LoadedPlugin] = []
        self.host = PluginHost(
            agent,
            agent.reactor,
            hook_timeout=config.hook_timeout,
            load_timeout=config.load_timeout,
            seconds=surroundings.seconds,
            journal=self._open_journal,
            opener=surroundings.opener,
            loop=surroundings.loop,
        )
        self.refused_drop_ins = RefusedDropIns(agent.report_problem)
        self.host.first_tags.drop_in_answered = self.refused_drop_ins.first_tags_answered
        self._joining = joining
        self._in_thread = eagerly(agent.in_thread)
        self._surroundings = surroundings
        self._voter_file = VoterFile(agent, config.state_dir)
        agent.watches.serves_when_all_fail = config.serve_when_all_fail
        agent.registry.return_timeout = config.return_timeout
        agent.plugins = self.host.stats
        agent.problem_list.is_starved = lambda: self.host.watchdog.is_starved
        agent.before_leave = self.host.prepare_leave

    def load(self) -> None:
        """Build the plugins and declare the services. Raises ConfigError.

        This comes before the driver starts, so that plugins receive every event, this node's own
        join included, and no other node sees this one without the tags that plugins give it. What
        is only read comes first, so that a start that fails has changed nothing.
        """
        config, agent = self.config, self.agent
        spawn, watchdog, refusals = self._surroundings.spawn, self.host.watchdog, list[Refusal]()
        self.plugins = load(config, agent, spawn=spawn, watchdog=watchdog, refused=refusals.append)
        self._note_refusals(refusals, is_start=True)
        self._joining.listen()
        self._voter_file.resume()
        agent.history.start(config.state_dir if self._surroundings.stores_history else "")
        agent.registry.start(config.services, config.state_dir)
        agent.remember_members(config.state_dir)
        self.host.attach(self.plugins)
        self.host.hide_absence()

    async def start(self) -> None:
        """Join `start_join`, then start the plugins. Raises JoinFailed."""
        await self._joining.at_start()
        await self.host.start()

    async def keep_joining(self) -> None:
        """Join `retry_join`. Raises UnavailableError after `retry_max_attempts`."""
        await self._joining.in_background()

    async def prepare_reload(self, config: Config) -> Callable[[], Coroutine[Any, Any, None]]:
        """Check a new configuration and build its plugins; return a function that changes to it.

        Raises SerfdError if anything in it is invalid. Then nothing has changed.
        """
        agent, old = self.agent, self.config
        # Only tags that changed in the files, so that tags that were set by RPC stay.
        changed = {key: value for key, value in config.tags.items() if old.tags.get(key) != value}
        removed = [key for key in old.tags if key not in config.tags]
        agent.check_tags(changed, delete=removed)
        declare_services = agent.registry.prepare(config.services)
        # Last, because it builds the new plugins.
        held, spawn, watchdog = self.host.kept(), self._surroundings.spawn, self.host.watchdog
        refusals: list[Refusal] = []
        refused = refusals.append
        if spawn is None:
            plugins = await load_again(config, agent, held=held, watchdog=watchdog, refused=refused)
        else:  # a simulated process answers at once
            plugins = load(
                config, agent, held=held, spawn=spawn, watchdog=watchdog, refused=refused
            )

        async def change() -> None:
            self.config, self.plugins = config, plugins
            self._note_refusals(refusals, is_start=False)
            declare_services()
            agent.watches.serves_when_all_fail = config.serve_when_all_fail
            agent.registry.return_timeout = config.return_timeout
            await self.host.reload(plugins)
            if changed or removed:
                try:
                    await agent.update_tags(changed, delete=removed)
                except CommandError as error:
                    _log.error("Failed to update tags: %s", error)

        return change

    def leave(self) -> Deferred[None]:
        """Leave the cluster; see `Agent.leave`. The plugins go on until `stop`."""
        self._joining.stop()
        return self.agent.leave()

    async def stop(self, end_clients: Callable[[], Awaitable[None]] | None = None) -> None:
        """Stop the plugins, then write what is left. Afterwards, stop the node's driver.

        `end_clients` is awaited in between: clients are served for as long as plugins run, and
        what they change must still be stored.
        """
        self._joining.stop()
        if "resources" in vars(self.agent):  # a daemon that has none does not load them to stop
            self.agent.resources.is_stopping = True
        await self.host.stop()
        await self._voter_file.see_off()
        if end_clients is not None:
            await end_clients()
        await self.agent.stop()
        await self.agent.history.stop()
        await self._voter_file.store()

    def _note_refusals(self, refusals: list[Refusal], *, is_start: bool) -> None:
        """List the dropped files that were refused as problems, and let drains name them."""
        self.refused_drop_ins.loaded(self.plugins, refusals)
        if (unloaded := self.refused_drop_ins.unloaded) or "readers" in vars(self.agent):
            self.agent.readers.declare_unloaded(sorted(unloaded), is_start=is_start)

    def _open_journal(self, plugin: LoadedPlugin) -> Journal:
        """Open the journal of a durable plugin's mailbox. Raises ConfigError."""
        from serfd.host.journal import FILE, SqliteJournal  # SQLite takes 1 MB

        journal = SqliteJournal(plugin.agent.state_dir / FILE, self.agent.reactor, self._in_thread)
        journal.problem.connect(self.agent.report_problem)
        journal.unknown.connect(self.agent.report_problem)
        return journal
