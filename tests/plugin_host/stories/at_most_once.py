"""The judges of the default settings: on each member, an accepted event starts at most once, in its
sender's order, and ends or is listed."""

from itertools import combinations
from math import inf

from serfd.plugin_host.durable.journal import RETRY
from serfd.plugin_host.durable.syncer import SYNC_WITHIN
from serfd.protocol.serf.joins import ECHO_TIME
from serfd.system.storage.writer import RETRY_AFTER

INVARIANT = "At most once"


def doubled_calls(record):
    for event in record.events:
        for first, second in combinations(event.calls, 2):
            if first.life.member == second.life.member:
                yield f"{second} repeats {first}"


def misordered_calls(record):
    """A partition can change the order; a member waits only briefly for a missing event."""
    for first, second in combinations(record.calls, 2):
        newer, older = first.event, second.event
        is_reversed = newer.sender == older.sender and newer.number > older.number
        is_same_member = first.life.member == second.life.member
        if is_reversed and is_same_member and not record.was_cut(older.sent_at, second.began):
            yield f"{second} follows {first}"


def vanished_events(record):
    """A member owes the events that it has accepted, and those that its peers keep for it.

    That excepts a full disk, and within a second of the event's arrival a power cut, or a kill
    while the disk lags.
    """
    for last in (life for life in record.lives if life.ended == inf):
        lives = [life for life in record.lives if life.member == last.member]
        for event in record.events:
            has_ended = any(call.has_worked and call.life in lives for call in event.calls)
            if has_ended or event in last.listed or _may_be_unwritten(record, lives, event):
                continue
            holders = [life for life in lives if event in life.accepted]
            if not all(_is_unsynced(life, event) for life in holders):
                yield f"{last} has accepted {event}, and neither ends nor lists it"
            elif not holders and event in record.kept and _is_missed(record, lives, event):
                yield f"{last} has missed {event}, and neither runs nor lists it"


def stale_calls(record):
    """No event runs that was sent before its member's boot, unless it was still being gossiped."""
    for call in record.calls:
        first = call.life
        while first.earlier and first.earlier.boot == first.boot:
            first = first.earlier
        sent_at = call.event.sent_at
        is_stale = first.earlier and sent_at < first.began - ECHO_TIME
        if is_stale and not record.was_cut(sent_at, call.began):
            yield f"{call} follows a boot at {first.began:.2f}; it was sent at {sent_at:.2f}"


def needless_listings(record):
    """A restart in the same boot lists only the events whose call it has cut off or seen fail.

    The journal notes a call before it begins and after it ends, so a kill between two calls may
    list one of their events.
    """
    for last in (life for life in record.lives if life.ended == inf):
        lives = [life for life in record.lives if life.member == last.member]
        had_full_disk = any(full.member == last.member for full in record.full_disks)
        if had_full_disk or last.boot != lives[0].boot or any(life.has_left for life in lives):
            continue
        killed = [life for life in lives if _is_killed_between_calls(life)]
        for event in sorted(last.listed, key=lambda event: event.number):
            if any(call.life in lives and not call.has_worked for call in event.calls):
                continue
            blamed = next((life for life in killed if _is_at_hand(life, event)), None)
            if blamed:
                killed.remove(blamed)
            else:
                yield f"{last} lists {event}, although no call has failed there"


def _is_killed_between_calls(life):
    return life.is_killed and all(call.ended < life.ended for call in life.calls)


def _is_at_hand(life, event):
    """Whether a daemon had just ended an event's call, or had yet to begin it, at its end."""
    calls = [call for call in event.calls if call.life.member == life.member]
    if calls:
        return calls[-1].life is life and life.ended - calls[-1].ended <= SYNC_WITHIN
    return event in life.accepted or life.had_before(event)


def _is_unsynced(life, event):
    is_recent = life.ended - life.accepted[event] <= SYNC_WITHIN
    return (is_recent and life.has_lost_power) or life.may_have_lost(event)


def _is_missed(record, lives, event):
    """An event that a host sends before it has joined is history to the others."""
    senders = [
        life for life in record.lives if life.member == event.sender and life.began <= event.sent_at
    ]
    return _was_member(lives, event) and _was_member(senders, event)


def _was_member(lives, event):
    """Whether a member was in the cluster when an event was sent, and has not left since."""
    met_at = min(life.met_at for life in lives)
    has_left = any(life.has_left and event.sent_at < _return_of(lives, life) for life in lives)
    return met_at + SYNC_WITHIN < event.sent_at and not has_left


def _return_of(lives, left):
    return min((life.met_at for life in lives if life.began > left.began), default=inf)


def _may_be_unwritten(record, lives, event):
    """Whether a daemon has ended before it could write again, after the event was sent."""
    pause = max(RETRY, RETRY_AFTER)
    return any(
        full.member == life.member
        and full.began <= life.ended <= full.ended + pause
        and event.sent_at <= life.ended
        for full in record.full_disks
        for life in lives
    )
