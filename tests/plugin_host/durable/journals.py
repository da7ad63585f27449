"""Read a durable mailbox, delay its writes, and empty it with a quick hook."""

from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.agent.mailbox import Pending
from serfd.plugin_host.durable.journal import SqliteJournal
from serfd.system.storage.writer import eagerly
from tests.threads import threads_on

QUICK = "@hookimpl\ndef user_event(self, event): self.agent.seen.append(event.name)"


def open_journal(path: Path, clock: Clock | None = None, **options) -> SqliteJournal:
    """Open a journal as the daemon does, so that a quick write has its result at once."""
    clock = clock or Clock()
    return SqliteJournal(path, clock, eagerly(threads_on(clock)), **options)


def kept_in(path: Path) -> list[Pending]:
    journal = open_journal(path)
    kept = list(journal.load().values())
    journal.close()
    return kept


class SlowDisk:
    """Keeps the work of threads until the test lets it end."""

    def __init__(self):
        self.waiting = []

    def in_thread(self, function, *args):
        self.waiting.append(Deferred().addCallback(lambda _: function(*args)))
        return self.waiting[-1]

    def catch_up(self):
        while self.waiting:
            self.waiting.pop(0).callback(None)
