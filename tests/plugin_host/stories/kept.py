"""The judge of *Kept*: a plugin gets each accepted event, or the newer one that replaces it."""

from itertools import filterfalse
from math import inf

INVARIANT = "Kept"


def lost_events(record):
    """A member owes a call that runs to its end, unless `once` lets another's success count.

    Without `durable`, only a daemon that still runs owes anything.
    """
    setup = record.setup
    for life in record.lives:
        if not setup.durable and life.ended < inf:
            continue
        failed = {
            it.event for it in record.calls if it.has_failed and it.life.member == life.member
        }
        failed |= {event for event, member in record.superseded if member == life.member}
        for event in filterfalse(life.may_have_lost, life.accepted):
            has_worked = record.handled_at(event, None if setup.once else life.member) < inf
            if not has_worked and not any(it is event or it.may_replace(event) for it in failed):
                yield f"{life} has accepted {event} at {life.accepted[event]:.2f}, and lost it"
