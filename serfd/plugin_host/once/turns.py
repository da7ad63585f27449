"""Puts the user events of all members into the order of their Lamport times.

Say n1 and n2 have the events 4, 5 and 6 waiting, and n3 joins and gets only 7. It claims 7. The
answers of n1 and n2 name their older events, so n3 waits. It need not wait if it has the receipts
of those events: then they were handled, and n1 and n2 just do not know that yet.

A member looks through its queue from the front, and stops at the first event that is not older than
the claimed one. It does not name older events behind that, since it cannot handle those first. So
nobody holds up the oldest of all members' next events, and queues in different orders cannot
deadlock.

A member that was not chosen for the claimed event names only those that share a member with it.

A change of a member has no Lamport time, and is not ordered.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import cache

from serfd.events import Member, UserEvent
from serfd.plugin_host.once.change_history import Item, digest_of
from serfd.plugin_host.once.messages import ItemQuestion
from serfd.protocol.serf.choices import chosen_among


def precedes(one: Item | ItemQuestion, other: Item | ItemQuestion) -> bool:
    """Return whether, of two user events that are claimed at the same moment, `one` goes first."""
    if one.ltime is None or other.ltime is None:
        return False
    return (one.ltime, one.digest) < (other.ltime, other.digest)


def older_than(
    asked: ItemQuestion, waiting: Iterable[UserEvent], settled: Container[bytes]
) -> Iterator[UserEvent]:
    """Yield the events at the front of `waiting` that are older than a claimed one.

    `settled` has the digests of the events that have a receipt; those are skipped.
    """
    for event in waiting:
        if digest_of(event) not in settled:
            if asked.ltime is None or event.ltime >= asked.ltime:
                return
            yield event


def sharing_a_member(
    event: UserEvent, others: Iterable[UserEvent], members: Callable[[], Sequence[Member]]
) -> Iterator[UserEvent]:
    """Yield those of the other events that are for at least one member that `event` is for."""

    @cache
    def chosen(envelope: str) -> set[str]:
        return chosen_among(members(), envelope)

    return (other for other in others if chosen(other.envelope) & chosen(event.envelope))


def find(asked: Item | ItemQuestion, events: Iterable[UserEvent]) -> UserEvent | None:
    """Return the user event that an item or a question is about, if it is among these."""
    of_its_time = (event for event in events if event.ltime == asked.ltime)
    return next((event for event in of_its_time if digest_of(event) == asked.digest), None)
