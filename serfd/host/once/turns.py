"""Puts the user events of all members into the order of their Lamport times.

Say n1 and n2 have the events 4, 5 and 6 waiting, and n3 joins and gets only 7. It claims 7. The
answers of n1 and n2 name their older events, so n3 waits. It need not wait if it has the receipts
of those events: then they were handled, and n1 and n2 just do not know that yet.

A member looks through its queue from the front, and stops at the first event that is not older than
the claimed one. It does not name older events behind that, since it cannot handle those first. So
nobody holds up the oldest of all members' next events, and queues in different orders cannot
deadlock.

A change of a member has no Lamport time, and is not ordered.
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
    """Yield the digests of the events at the front of `waiting` that are older than a claimed one.

    `settled` has the digests of the events that have a receipt; those are skipped.
    """
    for event in waiting:
        digest = digest_of(event)
        if digest not in settled:
            if asked.ltime is None or event.ltime >= asked.ltime:
                return
            yield digest


def is_among(asked: ItemQuestion, waiting: Iterable[UserEvent]) -> bool:
    """Return whether a user event is one of those that wait."""
    return any(event.ltime == asked.ltime and digest_of(event) == asked.digest for event in waiting)
