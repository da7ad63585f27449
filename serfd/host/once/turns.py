"""Puts the user events of all members into the order of their Lamport times.

With a plugin's option `once`, one member handles each event. It first *claims* the event by asking
the others, whose answers use these functions. A *receipt* records that an event was handled.

n1 and n2 have the events 4, 5 and 6 waiting, and n3 joins and gets only 7. It claims 7. The others
name older events, and n3 waits unless it has their receipts, in which case the others only lag.

A member names only the events that it handles *before* any that is not older. So nobody holds up
the oldest of all members' next events, even if their mailboxes differ in order: no deadlock.
"""

from collections.abc import Container, Iterable, Iterator

from serfd.events import UserEvent
from serfd.host.once.messages import ItemQuestion
from serfd.host.once.sightings import Item, digest_of


def precedes(one: Item | ItemQuestion, other: Item | ItemQuestion) -> bool:
    """Return whether, of two user events that are claimed at the same moment, `one` goes first."""
    if one.ltime is None or other.ltime is None:
        return False
    return (one.ltime, one.digest) < (other.ltime, other.digest)


def older_than(
    asked: ItemQuestion, waiting: Iterable[UserEvent], settled: Container[bytes]
) -> Iterator[bytes]:
    """Yield the digests of the waiting events that come before a claimed one, unless `settled`."""
    for event in waiting:
        digest = digest_of(event)
        if digest not in settled:
            if asked.ltime is None or event.ltime >= asked.ltime:
                return
            yield digest


def is_among(asked: ItemQuestion, waiting: Iterable[UserEvent]) -> bool:
    """Return whether a user event is one of those that wait."""
    return any(event.ltime == asked.ltime and digest_of(event) == asked.digest for event in waiting)
