"""The entries of a `Logbook`, which records what has become of one plugin's events.

Times are in seconds since 1970.
"""

from bisect import bisect_right
from collections.abc import Sequence
from math import inf
from typing import Literal, NamedTuple, TypeAlias

import msgspec

from serfd.agent.fate import RunRecord
from serfd.agent.mailbox import Pending


class UnqueuedEvent(msgspec.Struct, frozen=True):
    """The reason for a script's run or a webhook's post that is in no mailbox, such as a query."""

    event: str
    name: str
    time: float

    def __repr__(self) -> str:
        """`id_of` hashes this text, so a change of it would change the ids of stored failures."""
        return f"Occasion(event={self.event!r}, name={self.name!r}, time={self.time!r})"


Logged: TypeAlias = Pending | UnqueuedEvent
"""What a logbook lists: an event from the mailbox, or an `UnqueuedEvent`."""
Ending: TypeAlias = Literal["handled", "skipped", "replaced"]
Cause: TypeAlias = Literal["failed", "interrupted", "not run"]


class Failure(msgspec.Struct, omit_defaults=True):
    """An event that this member has given up. This is also its form in the journal."""

    event: str
    """The event as JSON. That keeps the names that are not UTF-8, which msgspec refuses."""
    time: float
    attempts: int = 0
    error: str = ""
    outdated: str = ""
    """Why a retry could undo something newer; empty if nothing says so."""
    is_guarded: bool = False
    """Whether the event waits for a retry that was asked for without `-force`. With `once`, such a
    retry is called off if a newer event outdates it meanwhile."""
    cause: Cause = "failed"
    runs: dict[str, RunRecord] = {}
    """The records with which a retry spares the scripts that have succeeded."""
    is_silent: bool = False
    """Whether the scripts have exited with 1 without any output, and so may only be filters."""


class FailedCalls(NamedTuple):
    """This member's calls that have failed for one event."""

    attempts: int
    last_error: str


NO_FAILED_CALLS = FailedCalls(0, "")


class FailedEvent(NamedTuple):
    """An event that this member has given up."""

    event: Logged
    failure: Failure


class EndedEvent(NamedTuple):
    """An event that needs no further call."""

    event: Logged
    ending: Ending
    time: float
    failed_calls: FailedCalls


class SilentExit(NamedTuple):
    """A run of a script that has exited with 1 without any output: it may only be a filter."""

    event: Logged
    time: float
    error: str


class MailboxArrival(NamedTuple):
    """The first event that has entered the mailbox in some second."""

    key: int
    time: float


def arrival_time(arrivals: Sequence[MailboxArrival], key: int) -> float | None:
    """Return when the event with this key arrived; None if that was before a restart."""
    # The last arrival up to this key gives the second.
    place = bisect_right(arrivals, (key, inf))
    if place == 0:
        return None
    return arrivals[place - 1].time
