"""`ChangedFiles`: the notes of `serfctl status` about files of [from_file] with a new value.

serfd does not reload by itself, which would also apply a half-edited configuration. Nor is this a
problem with an alert: a secret is usually replaced long before its old value expires.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from twisted.internet.defer import DeferredSemaphore, TimeoutError

from serfd.agent.agent import Agent
from serfd.agent.reminder import Reminder
from serfd.config.outside import OutsideText, outside_texts
from serfd.config.settings import Config, reloadable_settings
from serfd.system.waiters import shielded
lazy from serfd.config.outside_reading import read_value

LOOK_TIME_MAX = 1.0
"""Seconds for which a status waits for the files."""
LOOKS_MAX = 4
"""The most threads that read the files at once, and so may wait for a disk that hangs."""


@dataclass(eq=False, repr=False)
class ChangedFiles:
    """Compares the files with the values in use, whenever it is asked."""

    _agent: Agent
    config: Config
    """The configuration of the start, or of the last reload."""

    def __post_init__(self) -> None:
        self._reading_threads = DeferredSemaphore(LOOKS_MAX)

    async def notes(self) -> list[Reminder]:
        """Return a note for each changed file; none if the files cannot be read in time."""
        texts = list(outside_texts(self.config.from_file))
        if texts and self._reading_threads.tokens:
            # The look must keep its token after the timeout.
            notes = shielded(self._reading_threads.run(self._agent.in_thread, _notes, texts))
            with suppress(TimeoutError, RuntimeError):  # the system may allow no more threads
                return await notes.addTimeout(LOOK_TIME_MAX, self._agent.reactor)
        return []


def _notes(texts: Sequence[OutsideText]) -> list[Reminder]:
    notes = []
    for text in texts:
        with suppress(OSError, ValueError):  # a secret may be removed on purpose, once it is read
            if read_value(text.path) != text:
                is_reloadable = text.keys[0] in reloadable_settings()
                remedy = "run serfctl reload" if is_reloadable else "restart serfd"
                change = f"{text.path} has a new value for {'.'.join(text.keys)}"
                notes.append(Reminder(f"{change}; {remedy} to use it"))
    return notes
