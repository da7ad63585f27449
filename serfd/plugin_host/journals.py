"""`Journals`: gives each plugin of a daemon with a `state_dir` its mailbox on disk.

A plugin's journal has its waiting events, their fates and its failed events. It is opened once, and
a reload that replaces the plugin only changes what it stores. The file is made at its first change.
"""

import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, gatherResults

from serfd.agent.agent import Agent
from serfd.agent.last_run import LastRun
from serfd.agent.mailbox import Journal, Mailbox
from serfd.plugin_host.delivery.keeping import keeping_of, stores_failures
from serfd.plugin_host.delivery.logbook import Logbook
from serfd.plugin_host.delivery.script_runs import exits_in
from serfd.plugin_host.loading.building import LoadedPlugin

if TYPE_CHECKING:  # only a daemon with a `state_dir` imports these, and with them SQLite
    from serfd.plugin_host.dead_letters.failure_rows import FailureRows
    from serfd.plugin_host.durable.mailbox import DurableMailbox

log = logging.getLogger("serfd.hooks.host")


@dataclass(eq=False, repr=False)
class Journals:
    """The open journals, by the names of their plugins."""

    _agent: Agent
    _open_journal: Callable[[LoadedPlugin], Journal] | None
    _last_run: LastRun

    def __post_init__(self) -> None:
        self.mailboxes: dict[str, DurableMailbox] = {}
        self._failures: dict[str, FailureRows] = {}
        # If a kill left an event only in the snapshot, the node would refuse its replay.
        snapshot = self._agent.event_intake.snapshot_file
        if snapshot is not None:
            snapshot.earlier_writes = self.storing

    def open(self, plugin: LoadedPlugin, book: Logbook) -> Mailbox:
        """Return a plugin's mailbox, and list what earlier daemons have left and may not run.

        Without a `state_dir`, that mailbox is in memory. Raises ConfigError or UnavailableError if
        the journal of a plugin with `durable = true` cannot be opened.
        """
        name = plugin.name
        gauge = partial(self._agent.metrics.gauge, f"plugin.waiting.{name}")
        state_root = plugin.agent._state_root
        if state_root is None or self._open_journal is None:
            return Mailbox(size_changed=gauge)
        from serfd.plugin_host.dead_letters.failure_rows import FailureRows
        from serfd.plugin_host.dead_letters.old_failures import adopt_old_failures
        from serfd.plugin_host.durable.journal import SqliteJournal
        from serfd.plugin_host.durable.left_over import Restart, list_left_over, may_run
        from serfd.plugin_host.durable.mailbox import DurableMailbox

        journal = self._open_journal(plugin)
        assert isinstance(journal, SqliteJournal)
        journal.follow_faults(partial(self._last_run.set_fault, name))
        boot = self._last_run.boot_id
        mailbox = DurableMailbox(self._agent, journal, boot=boot, size_changed=gauge)
        self._failures[name] = failures = FailureRows(journal, book, mailbox)
        self.mailboxes[name] = mailbox
        failures.takes_new = stores_failures(plugin)
        adopt_old_failures(self._agent, state_root / name, book, failures, mailbox)
        is_resumed = self._last_run.resumes(name) and keeping_of(plugin).any_user_events
        left = {}
        if mailbox and not plugin.durable:
            restart = Restart(boot, is_resumed, exits_in(state_root / name))
            for key, event in mailbox.items():
                if not may_run(mailbox.fate_of(key), restart):
                    left[key] = event, mailbox.fate_of(key)
            if count := list_left_over(book, list(left.values()), restart):
                line = "plugin %s: %d stored event(s) do not run; see serfctl deliveries %s"
                log.warning(line, name, count, name)
        mailbox.resume_without(left)
        return mailbox

    def configure(self, plugin: LoadedPlugin) -> None:
        """Let a plugin's journal store what its options ask for, if it has one."""
        name = plugin.name
        mailbox = self.mailboxes.get(name)
        if mailbox is None:
            return
        keeping = keeping_of(plugin)
        mailbox.keep(keeping)
        self._failures[name].takes_new = stores_failures(plugin)
        self._failures[name].write()

        def vouch(_: object = None) -> None:
            # Rows that could not be read would seem new to the next daemon.
            is_open = mailbox.journal.is_loaded and name in self.mailboxes
            self._last_run.set_stored(name, is_stored=keeping.any_user_events and is_open)

        # The events that are too old must be off the file first.
        if written := mailbox.journal.catching_up():
            _ = written.addCallback(vouch)
        else:
            vouch()

    def keep_only(self, names: Collection[str]) -> None:
        """Forget the journals of the plugins that a reload has removed, which have closed them."""
        for name in self.mailboxes.keys() - names:
            del self.mailboxes[name], self._failures[name]
            self._last_run.set_stored(name, is_stored=False)
            self._last_run.set_fault(name, is_failing=False)

    def crowded(self) -> list[str]:
        """Return the plugins whose stored user events take half of their room."""
        return [name for name, mailbox in self.mailboxes.items() if mailbox.is_crowded]

    def storing(self) -> list[Deferred[str]]:
        """Return a Deferred for each journal with unwritten changes, which fires after them."""
        writes = (mailbox.journal.catching_up() for mailbox in self.mailboxes.values())
        return list(filter(None, writes))

    def outlast(self, names: Collection[str]) -> None:
        """Let these mailboxes store events until `close`, although their plugins stop."""
        for name in self.mailboxes.keys() & names:
            self.mailboxes[name].outlasts_plugin = True

    def close(self) -> Deferred[Any]:
        """Close all journals; fires when they are written."""
        for mailbox in self.mailboxes.values():
            mailbox.outlasts_plugin = False
        return gatherResults([mailbox.close() for mailbox in self.mailboxes.values()])
