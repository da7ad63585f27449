"""`Journals`: gives each plugin of a daemon with a `state_dir` its mailbox on disk.

A plugin's journal has its waiting events, their fates and its failed events. It is opened once, and
a reload that replaces the plugin only changes what it stores. The file is made at its first change.
"""

import logging
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, gatherResults

from serfd.agent.agent import Agent
from serfd.agent.last_run import LastRun
from serfd.agent.mailbox import Journal
from serfd.plugin_host.dead_letters.failure_rows import FailureRows
from serfd.plugin_host.dead_letters.old_failures import adopt_old_failures
from serfd.plugin_host.delivery.keeping import keeping_of, stores_failures
from serfd.plugin_host.delivery.logbook import Logbook
from serfd.plugin_host.delivery.script_runs import exits_in
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.plugin_host.durable.left_over import Restart, list_left_over, may_run
from serfd.plugin_host.durable.mailbox import DurableMailbox
from serfd.plugin_host.loading.building import LoadedPlugin

log = logging.getLogger("serfd.hooks.host")


class _Open(NamedTuple):
    mailbox: DurableMailbox
    failures: FailureRows


class Journals:
    """The open journals, by the names of their plugins."""

    def __init__(
        self, agent: Agent, open_journal: Callable[[LoadedPlugin], Journal], last_run: LastRun
    ) -> None:
        self._agent = agent
        self._open_journal = open_journal
        self._last_run = last_run
        self._open: dict[str, _Open] = {}

    def get(self, name: str) -> DurableMailbox | None:
        """Return a plugin's mailbox, if it has a journal."""
        opened = self._open.get(name)
        return None if opened is None else opened.mailbox

    def open(
        self, plugin: LoadedPlugin, folder: Path, book: Logbook, gauge: Callable[[int], None]
    ) -> DurableMailbox:
        """Return a plugin's mailbox, and list what earlier daemons have left and may not run.

        `folder` is the plugin's `state_dir`. Raises ConfigError or UnavailableError if the journal
        of a plugin with `durable = true` cannot be opened.
        """
        name = plugin.name
        journal = self._open_journal(plugin)
        assert isinstance(journal, SqliteJournal)
        journal.follow_faults(partial(self._last_run.set_fault, name))
        boot = self._last_run.boot_id
        mailbox = DurableMailbox(self._agent, journal, boot=boot, size_changed=gauge)
        failures = FailureRows(journal, book, mailbox)
        failures.takes_new = stores_failures(plugin)
        self._open[name] = _Open(mailbox, failures)
        adopt_old_failures(self._agent, folder, book, failures, mailbox)
        is_resumed = self._last_run.resumes(name) and keeping_of(plugin).any_user_events
        left = {}
        if mailbox and not plugin.durable:
            restart = Restart(boot, is_resumed, exits_in(folder))
            stored = mailbox.stored()
            left = {key: (event, fate) for key, event, fate in stored if not may_run(fate, restart)}
            if count := list_left_over(book, list(left.values()), restart):
                line = "plugin %s: %d stored event(s) do not run; see serfctl deliveries %s"
                log.warning(line, name, count, name)
        mailbox.resume_without(left.keys())
        return mailbox

    def configure(self, plugin: LoadedPlugin) -> None:
        """Let a plugin's journal store what its options ask for, if it has one."""
        opened = self._open.get(plugin.name)
        if opened is None:
            return
        keeping = keeping_of(plugin)
        opened.mailbox.keep(keeping)
        opened.failures.takes_new = stores_failures(plugin)
        opened.failures.write()
        journal = opened.mailbox.journal

        def vouch(_: object = None) -> None:
            # Rows that could not be read would seem new to the next daemon.
            is_open = journal.is_loaded and plugin.name in self._open
            is_stored = keeping.any_user_events and is_open
            self._last_run.set_stored(plugin.name, is_stored=is_stored)

        # The events that are too old must be off the file first.
        if written := journal.catching_up():
            _ = written.addCallback(vouch)
        else:
            vouch()

    def keep_only(self, names: Collection[str]) -> None:
        """Forget the journals of the plugins that a reload has removed, which have closed them."""
        for name in self._open.keys() - set(names):
            del self._open[name]
            self._last_run.set_stored(name, is_stored=False)
            self._last_run.set_fault(name, is_failing=False)

    def crowded(self) -> list[str]:
        """Return the plugins whose stored user events take half of their room."""
        return [name for name, opened in self._open.items() if opened.mailbox.is_crowded]

    def storing(self) -> list[Deferred[str]]:
        """Return a Deferred for each journal with unwritten changes, which fires after them."""
        writes = (opened.mailbox.journal.catching_up() for opened in self._open.values())
        return [write for write in writes if write is not None]

    def outlast(self, names: Collection[str]) -> None:
        """Let these mailboxes store events until `close`, although their plugins stop."""
        for name in self._open.keys() & set(names):
            self._open[name].mailbox.outlasts_plugin = True

    def close(self) -> Deferred[Any]:
        """Close all journals; fires when they are written."""
        for opened in self._open.values():
            opened.mailbox.outlasts_plugin = False
        return gatherResults([opened.mailbox.close() for opened in self._open.values()])
