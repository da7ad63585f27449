"""`Syncer`: makes the changes of a daemon's durable mailboxes survive a power cut.

A journal's commits do not sync. This class syncs each changed journal's write-ahead log soon
afterwards, and at once if an event waits for its permit. It does so beside the threads that write,
through descriptors of its own. An SQLite checkpoint would hold up the writes, and a kill would lose
the events that arrive meanwhile.

The node's snapshot, which records the user events that it has seen, is synced too. Otherwise a peer
would replay the handled deploy v1 after the stored v2. But the snapshot must not get ahead of any
mailbox: if only the snapshot had v3, the node would refuse its replay.
"""

import logging

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from serfd.base.problems import NodeProblem, ProblemSet, Report
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.system.storage.full_disk import due_to_disk
from serfd.system.storage.snapshot_file import SnapshotFile
from serfd.system.storage.writer import InThread, Writer
from serfd.system.timer import Timer

SYNC_WITHIN = 1.0
"""Seconds from a change of a mailbox until its sync begins, unless an earlier sync still runs."""
_SYNC_ERRORS = (OSError, RuntimeError)  # RuntimeError: the system allows no more threads
_FAILED = "%s: cannot be synced, so a power cut may undo changes: %s"

log = logging.getLogger("serfd.hooks.journal")


class Syncer:
    """Syncs the journals that have changed, and then the snapshot.

    It syncs one file at a time, and sets no timer while no mailbox changes.
    """

    def __init__(
        self,
        snapshot: SnapshotFile | None,
        clock: IReactorTime,
        in_thread: InThread,
        *,
        report: Report = lambda _: lambda: None,
    ) -> None:
        """Set up the syncer; nothing happens until a journal changes.

        Args:
            snapshot: None if the node has no snapshot.
            clock: the reactor.
            in_thread: runs the syncs.
            report: lists the problem of a mailbox whose sync has failed twice in a row.
        """
        self._snapshot = snapshot
        self._in_thread = in_thread
        self._unsynced_journals: dict[SqliteJournal, None] = {}
        self._failing_journals: set[SqliteJournal] = set()
        """Only the first failure of a series is logged."""
        self._problems = ProblemSet(report)
        self._writer = Writer(self._sync_all, lambda _: None, clock, retry=SYNC_WITHIN)
        """Runs `_sync_all`, one call at a time."""
        self._next_sync = Timer(clock, self._writer.write_soon)

    def sync_soon(self, journal: SqliteJournal) -> None:
        """Note that a journal has changed."""
        if not self._writer.is_stopped:
            self._unsynced_journals[journal] = None
            self._next_sync.set_within(SYNC_WITHIN)

    def synced(self) -> Deferred[str]:
        """Fire with "" when all changes so far survive a power cut, or else with why not."""
        answered = self._writer.answered()
        return answered.addCallback(lambda hang: hang or self._failure())

    def stop(self) -> Deferred[str]:
        """Begin no further sync, since closing a file syncs it; fires when the last has ended."""
        self._unsynced_journals.clear()
        self._next_sync.cancel()
        return self._writer.finish()

    def _failure(self) -> str:
        return "a journal cannot be synced" if self._failing_journals else ""

    async def _sync_all(self) -> str:
        if self._writer.is_stopped:
            return ""
        self._next_sync.cancel()
        for journal in list(self._unsynced_journals):
            if (written := journal.catching_up()) is not None:
                await written
        if self._snapshot is None:
            await self._sync_journals()
        else:
            await self._snapshot.sync(first=self._sync_journals)
        return ""

    async def _sync_journals(self) -> None:
        for journal in list(self._unsynced_journals):
            if not self._writer.is_stopped:
                await self._sync_journal(journal)

    async def _sync_journal(self, journal: SqliteJournal) -> None:
        del self._unsynced_journals[journal]
        # This sync cannot cover the changes that are not committed yet, so another must follow.
        if journal.is_behind:
            self.sync_soon(journal)
        write_ahead_log = journal.write_ahead_log
        is_retry = journal in self._failing_journals
        try:
            if is_retry:
                # After a failed sync, Linux takes the unwritten pages for clean, and skips them.
                await self._in_thread(write_ahead_log.rewrite)
            await self._in_thread(write_ahead_log.sync)
        except _SYNC_ERRORS as error:
            if is_retry:
                self._problems.set(journal, _unsynced(write_ahead_log.path, error))
            else:
                log.error(_FAILED, write_ahead_log.path, error)
            self._failing_journals.add(journal)
            self.sync_soon(journal)
        else:
            self._failing_journals.discard(journal)
            self._problems.set(journal, None)


def _unsynced(path: str, error: Exception) -> NodeProblem:
    cause = f"cannot sync {path}, so a power cut may lose the events that wait in it: {error}"
    remedy = "check the disk and its free space, and the kernel's log with dmesg"
    return NodeProblem("file", cause, remedy, subject=path, due_to=due_to_disk(error))
