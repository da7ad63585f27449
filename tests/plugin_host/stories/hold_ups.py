"""The judges of *No member holds up the rest*."""

from itertools import pairwise
from math import inf

from serfd.plugin_host.delivery.row import HOLD_UP_MAX
from serfd.plugin_host.hook_calls import FAILURES_MAX
from serfd.plugin_host.once.hook_health import YIELDS_MAX
from tests.plugin_host.stories.record import End

INVARIANT = "No member holds up the rest"
IDLE_MAX = 20
"""Seconds after which a call must have come, even at 20 % packet loss."""
GOSSIP_TIME = 0.5
"""Seconds in which an event reaches the other members of a calm cluster."""


def idle_members(record):
    """A member that can run a waiting event does not stand by while nobody is in a call.

    It may wait while it cannot trust its view, and for a minute if another postpones an event.
    It also awaits a member that has ended, until that is declared failed.
    """
    calls = [it for it in record.calls if it.end is not End.POSTPONED]
    postponed = [it for it in record.calls if it.end is End.POSTPONED]
    for life in record.lives:
        waits = record.waits(life).values()
        for status in life.statuses:
            now = status.at
            recent = [it for it in postponed if now - IDLE_MAX <= it.began <= now]
            since = now - IDLE_MAX - HOLD_UP_MAX * bool(recent)
            if not any(began <= since and now < ended for began, ended in waits):
                continue
            if any(it.began <= now and since <= it.ended for it in calls):
                continue
            if any(it.lists_the_dead for it in life.statuses if since <= it.at <= now):
                continue
            if _is_able(life, since, now) and not _is_in_doubt(record, life, since, now):
                yield f"{life} has stood by from {since:.0f} to {now:.0f}"


def hanging_members(record):
    """After a timeout, a member leaves the next events to one that can run them."""
    for life in record.lives:
        for hung, call in pairwise(life.calls):
            if hung.end is not End.TIMED_OUT or call.event is hung.event:
                continue
            if call is not call.event.calls[0]:  # it yields each event only once
                continue
            passed = [it for it in life.mailbox if hung.began < record.handled_at(it) <= call.began]
            if len(passed) >= YIELDS_MAX or life.loaded_at(call.began) > hung.began:
                continue
            for other in record.lives:
                if (
                    other is not life
                    and _could_make(record, other, call)
                    and _is_calm(record, call)
                ):
                    yield f"{call} follows a timeout, although {other} could have made it"


def endless_waits(record):
    """At the end, when all members are back and all hooks work, no event waits."""
    for life in record.lives:
        if life.ended == inf and life.statuses[-1].waiting:
            yield f"events still wait at {life}"


def _is_able(life, since, until):
    """Whether a member's plugin ran all this time, and neither postponed nor rested."""
    last = [it for it in life.calls if it.began <= until][-FAILURES_MAX:]
    rests = len(last) == FAILURES_MAX and all(it.has_failed for it in last)
    postpones = bool(last) and last[-1].end is End.POSTPONED
    return life.runs(since, until) and not rests and not postpones


def _could_make(record, life, call):
    """Whether a member whose hook has not failed had the event of another's call as its next."""
    waits = {it: since for it, (since, until) in record.waits(life).items() if call.began < until}
    had_it_by = max(call.began - GOSSIP_TIME, call.life.mailbox.get(call.event, 0) + GOSSIP_TIME)
    return (
        next(iter(waits), None) is call.event
        and waits[call.event] <= had_it_by
        and record.reaches(call, life.member)
        and life.runs(call.began - GOSSIP_TIME, call.began)
        and all(it.has_worked for it in [it for it in life.calls if it.began < call.began][-1:])
    )


def _is_calm(record, call):
    since = call.began - IDLE_MAX
    is_lossy = any(began <= call.began and since <= ended for began, ended in record.losses)
    return not is_lossy and not record.was_cut(since, call.began)


def _is_in_doubt(record, life, since, until):
    statuses = (it for it in life.statuses if since - 2 <= it.at <= until)
    return record.was_cut(since, until) or any(it.may_be_cut_off for it in statuses)
