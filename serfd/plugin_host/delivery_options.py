"""`DeliveryOptions`: applies the options that change how a plugin gets its events.

With `Journals`, this is the only way into `durable/`, `once/`, `resync/` and `dead_letters/`.
They import a folder only when it is needed.
"""

import logging
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, gatherResults

from serfd.agent.agent import Agent
from serfd.agent.last_run import LastRun
from serfd.agent.mailbox import Journal, Mailbox
from serfd.config.settings import Config
from serfd.events import Event, UserEvent
from serfd.plugin_host.delivery.deliveries import Deliveries, DeliveryParts
from serfd.plugin_host.delivery.keeping import handles_user_events, has_stand_ins
from serfd.plugin_host.delivery.logbook import Logbook, id_of
from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.delivery.script_runs import left_runs
from serfd.plugin_host.hook_calls import MEMBER_HOOKS
from serfd.plugin_host.journals import Journals
from serfd.plugin_host.loading.building import LoadedPlugin

if TYPE_CHECKING:
    from serfd.plugin_host.dead_letters.command import DeliveriesCommand
    from serfd.plugin_host.once.gate import Gate
    from serfd.plugin_host.resync.resync import Resync

MISSED = "not run: it was sent while serfd was down, during a reboot or a long outage"
PERHAPS_MISSED = "not repeated: serfd could not write to its disk whether it has run"

log = logging.getLogger("serfd.hooks.host")


class DeliveryOptions:
    """Keeps, by the plugins' names, what these options must remember across a reload."""

    def __init__(
        self,
        agent: Agent,
        journal: Callable[[LoadedPlugin], Journal] | None,
        last_run: LastRun | None,
    ) -> None:
        self._agent = agent
        self._last_run = last_run or LastRun(agent, Config())
        self.journals = Journals(agent, journal, self._last_run)
        self.has_started = False
        """Whether the daemon has begun to start its plugins."""
        self._handlers: dict[str, tuple[Deliveries, bool]] = {}
        """The plugins that handle user events, each with whether other members stand in for it."""
        agent.event_intake.follow_outage(missed=self._list_missed, lost=self._report_lost)
        self._user_events_during_stop = 0
        self._gates: dict[str, Gate] = {}
        self.logbooks: dict[str, Logbook] = {}
        self.resyncs: dict[str, Resync] = {}
        """They stay until the daemon stops, because a plugin that is removed may be added again."""

    def mailbox_for(self, plugin: LoadedPlugin, old: PluginRunner | None) -> Mailbox:
        """Return a plugin's mailbox, with the events that wait for the runner that it replaces.

        Raises ConfigError if the journal of a durable plugin cannot be opened.
        """
        mailbox = self._new_mailbox(plugin) if old is None else old.deliveries.hand_over()
        self.journals.configure(plugin)
        return mailbox

    def command_for(self, runner: PluginRunner) -> "DeliveriesCommand":
        """Return what serves one request of `serfctl deliveries` for a plugin."""
        from serfd.plugin_host.dead_letters.command import DeliveriesCommand

        return DeliveriesCommand(self._agent, runner)

    def deliveries_for(self, parts: DeliveryParts) -> Deliveries:
        """Return a plugin's `Deliveries`. `once` and `resync_members` exclude each other."""
        plugin = parts.plugin
        if plugin.options.once:
            deliveries = self._with_once(parts)
        elif _catches_up(plugin):
            deliveries = self._with_resync(parts)
        else:
            deliveries = Deliveries(parts)
        self._handlers.pop(plugin.name, None)
        if handles_user_events(plugin):
            self._handlers[plugin.name] = deliveries, has_stand_ins(plugin)
        if (stored := self.journals.mailboxes.get(plugin.name)) is not None:
            stored.has_handler = lambda event: not deliveries.has_no_handler(event)
        return deliveries

    def forget_losses(self) -> None:
        """End the notes about lost events, because an operator has asked for a reload."""
        for book in self.logbooks.values():
            book.lost = 0

    def reloaded(self, loaded: Sequence[LoadedPlugin]) -> None:
        """Note the plugins that remain after a reload has stopped the others."""
        names = {plugin.name for plugin in loaded}
        for name in self._handlers.keys() - names:
            del self._handlers[name]
        self.journals.keep_only(names)
        for name in self._gates.keys() - {plugin.name for plugin in loaded if plugin.options.once}:
            self._gates.pop(name).close()
        # After its hook has failed, a member lets the others go first. The reload may have fixed
        # the cause, so these failures are forgotten.
        for gate in self._gates.values():
            gate.standing.forgive()

    def keep_events(self, plugins: Collection[str]) -> None:
        """Before these plugins stop with the daemon, let their mailboxes go on storing events."""
        self.journals.outlast(plugins)
        self._agent.subscribe(self._count_during_stop)

    async def stop(self) -> None:
        """Write what is left, after the plugins have stopped. The gates go on answering."""
        written = [gate.stop() for gate in self._gates.values()]
        await gatherResults(written + [resync.stop() for resync in self.resyncs.values()])

    def close(self) -> Deferred[Any]:
        """End `keep_events` when the node has stopped, and log what the other plugins miss."""
        # Events that are still being coalesced are missed too.
        receiver = self._agent.event_intake.receiver
        if missed := self._user_events_during_stop + len(receiver.coalescer):
            for name in self._handlers:
                stored = self.journals.mailboxes.get(name)
                if stored is None or not stored.is_stored:
                    line = "plugin %s: stores no events, and misses %d user events during the stop"
                    log.info(line, name, missed)
        return self.journals.close()

    def _count_during_stop(self, event: Event) -> None:
        if isinstance(event, UserEvent):
            self._user_events_during_stop += 1

    def _new_mailbox(self, plugin: LoadedPlugin) -> Mailbox:
        """Return the mailbox of a plugin that replaces none, and give the plugin a logbook."""
        agent = self._agent
        name = plugin.name
        book = self.logbooks.get(name) or Logbook(agent.wall_clock, agent.reactor.seconds)
        book.mailbox_replaced()
        mailbox = self.journals.open(plugin, book)
        state_root = plugin.agent._state_root
        if name not in self.logbooks and state_root is not None:
            book.runs += left_runs(state_root / name, mailbox, id_of, agent.wall_clock())
        self.logbooks[name] = book
        return mailbox

    def _list_missed(self, events: Sequence[UserEvent]) -> None:
        """List the events that were sent during a reboot or a long outage, which do not run."""
        why = PERHAPS_MISSED if self._last_run.was_behind else MISSED
        for name, (deliveries, is_shared) in self._handlers.items():
            stored = self.journals.mailboxes.get(name)
            # An event for chosen members may have been for this one alone.
            owed = [event for event in events if event.envelope or not is_shared]
            missed = [event for event in owed if stored is None or not stored.held.is_repeat(event)]
            if count := deliveries.list_missed(missed, why):
                line = "plugin %s: %d missed user event(s) do not run; see serfctl deliveries %s"
                log.warning(line, name, count, name)

    def _report_lost(self, count: int) -> None:
        """Tell the plugins of the events of an outage that no peer has any more."""
        for deliveries, is_shared in self._handlers.values():
            if not is_shared:
                deliveries.put_lost(count)

    def _with_once(self, parts: DeliveryParts) -> Deliveries:
        from serfd.plugin_host.once.deliveries import OnceDeliveries
        from serfd.plugin_host.once.gate import Gate

        name = parts.plugin.name
        if name not in self._gates:
            state_dir = parts.plugin.agent._state_root
            self._gates[name] = Gate(
                self._agent, name, state_dir, parts.mailbox, parts.logbook, lambda: self.has_started
            )
        return OnceDeliveries(self._gates[name], parts)

    def _with_resync(self, parts: DeliveryParts) -> Deliveries:
        from serfd.plugin_host.resync.deliveries import ResyncDeliveries
        from serfd.plugin_host.resync.resync import Resync

        name = parts.plugin.name
        if name not in self.resyncs:
            self.resyncs[name] = Resync(self._agent, name, parts.plugin.agent._state_root)
        self.resyncs[name].follow(parts.plugin.hooks)
        return ResyncDeliveries(self.resyncs[name], parts)


def _catches_up(plugin: LoadedPlugin) -> bool:
    """Return whether serfd makes up for the changes of members that a plugin has missed."""
    if plugin.hooks.keys().isdisjoint(MEMBER_HOOKS.values()):
        return False
    if plugin.options.resync_members is not None:
        return plugin.options.resync_members
    # Without a record on disk, Serf's handlers would gain nothing.
    lacks_record = plugin.traits.runs_scripts and plugin.agent._state_root is None
    return plugin.traits.takes_resync and not lacks_record
