"""The file in which a plugin's process notes which event of a batch it has reached.

In a backlog, the journal marks many events as begun at once, each with a *ticket*. The process does
not wait for the daemon between them, so after a kill only this file can tell the one event that was
under way from those that are done, and from those that never began. It is not synced: after a power
cut, the events' permits say that any of them may have begun.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

FILE = "batch.position"
_VERSION = "1"
_SIZE = 32
"""Each note is padded to this many bytes, so that one write replaces the last."""


class Ticket(NamedTuple):
    """An event's place in its batch."""

    batch: str
    place: int

    def __str__(self) -> str:
        return f"{self.batch} {self.place}"


def ticket_in(text: str) -> Ticket | None:
    """Return the ticket with which a text begins, if it does."""
    match text.split():
        case [batch, place, *_] if place.isdecimal():
            return Ticket(batch, int(place))
        case _:
            return None


def note_position(folder: Path, ticket: str) -> None:
    """Note that the event with this ticket begins. Without room for that, leave no older note."""
    path = folder / FILE
    try:
        file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(file, f"{_VERSION} {ticket}".ljust(_SIZE).encode(), 0)
        finally:
            os.close(file)
    except OSError:
        with suppress(OSError):
            path.unlink()


def position_in(folder: Path) -> Ticket | None:
    """Return the ticket of the last event that a process has reached; None if that is unknown."""
    with suppress(OSError, ValueError):
        version, _, ticket = (folder / FILE).read_text().partition(" ")
        return ticket_in(ticket) if version == _VERSION else None
    return None
