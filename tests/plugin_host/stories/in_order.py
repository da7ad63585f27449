"""The judges of *In order*. The promise is for a connected cluster: see `Record.reaches`."""

from itertools import combinations, takewhile
from math import inf

from serfd.plugin_host.delivery.row import HOLD_UP_MAX
from tests.plugin_host.stories.record import End

INVARIANT = "In order"
POLL_TIME = 5
"""Seconds by which a member's answer may precede the asker's call, if packets are lost."""


def overlapping_calls(record):
    for first, second in combinations(record.calls, 2):
        member = first.life.member
        if second.began >= first.ended or not record.reaches(second, member):
            continue
        if _share_a_member(record, first.event, second.event, first.sees & second.sees):
            yield f"{second} overlaps {first}"


def overtaken_events(record):
    """No call begins while an older event is still to be called at a member that can run it.

    An event has no turn if it has reached that member after a newer one, as a coalescing event may,
    or if a newer one has already passed it, as happens while the member is away.
    """
    for life in record.lives:
        waits = record.waits(life)
        for call in record.calls:
            asked_at = call.began - (0 if call.life is life else _poll_time(record, call))
            if not record.reaches(call, life.member) or not life.runs(asked_at, call.began):
                continue
            if _has_lost_its_turn(life, call.began, waits):
                continue
            for older in takewhile(lambda it, call=call: it.ltime < call.event.ltime, waits):
                since, until = waits[older]
                if not _share_a_member(record, older, call.event, call.sees):
                    continue
                if _may_wait_behind(record, life, older, call):
                    continue
                if since < asked_at and call.began < until and not _is_passed(record, older, call):
                    yield f"{call} overtakes {older}, which waits at {life}"


def passed_events(record):
    """A member that returns begins no event that another has given up, and followed with a later.

    That takes the other member in reach, and not restarted. An operator may ask for such a call.
    """
    for late in record.calls:
        event, life = late.event, late.life
        is_first = next(it for it in life.calls if it.event is event) is late
        was_missed = event.sent_at < life.began and life.mailbox.get(event, inf) <= life.met_at
        if not is_first or not was_missed or any(it.event is event for it in record.retries):
            continue
        for witness in record.lives:
            is_in_reach = witness.ended > late.began and record.reaches(late, witness.member)
            if witness is life or not is_in_reach or not witness.runs(late.began, late.began):
                continue
            calls = [it for it in witness.calls if it.began < late.began]
            tries = [it for it in calls if it.event is event]
            if tries and tries[-1].has_failed:
                for call in calls:
                    if call.began >= tries[-1].ended and call.event.ltime > event.ltime:
                        yield f"{late} follows {call}"


def replaced_events(record):
    """No call for a coalescing event begins after its replacement has worked.

    That takes a member which is in reach, and remembers the replacement.
    """
    worked = [it for it in record.calls if it.has_worked]
    for newer, late in combinations(record.calls, 2):
        if newer in worked and newer.event.may_replace(late.event) and newer.ended <= late.began:
            for witness in record.lives:
                if _knows(record, witness, newer, late) and is_asked(record, witness, late):
                    yield f"{late} follows {newer}, as {witness} knows"


def replaced_events_at_the_end(record):
    """Without `once`: a member's last call of a name is not for an event that it has replaced.

    A replay may bring the older event again, but then the newer one must follow.
    """
    for life in record.lives:
        calls = [it for it in record.calls if it.life.member == life.member]
        for last in {it.event.name: it for it in calls}.values():
            for newer in {it.event for it in calls if it.has_worked}:
                if _has_replaced(life, last.event, newer) and _can_follow(record, newer, last):
                    yield f"{last} is the last, although {life} has replaced it by {newer}"


def _share_a_member(record, event, other, members):
    both = (event, other)
    return any(all(record.chosen_during(one, member)[-1] for one in both) for member in members)


def _poll_time(record, call):
    is_lossy = any(began <= call.began <= ended + POLL_TIME for began, ended in record.losses)
    return POLL_TIME if is_lossy else 0.1


def _is_passed(record, event, call):
    worked = (it for it in record.calls if it.has_worked and it.ended <= call.began)
    return any(event.ltime < it.event.ltime < call.event.ltime for it in worked)


def _has_lost_its_turn(life, moment, waits):
    """A member gets its turn back when it has learned that the postponed event has ended."""
    failed_at = max(
        (it.ended for it in life.calls if it.has_failed and it.ended < moment), default=0
    )
    calls = (it for it in life.calls if failed_at <= it.began < moment)
    postponed = [it for it in calls if it.end is End.POSTPONED]
    head = [it for it in postponed if it.event is postponed[-1].event]
    if not head:
        return False
    _, ended = waits.get(head[0].event, (0, 0))
    return head[0].began + HOLD_UP_MAX <= moment < max(head[-1].began + HOLD_UP_MAX, ended)


def _may_wait_behind(record, life, older, call):
    """Whether a stored event that is not older than a call's may wait ahead of `older`."""
    lives = [it for it in record.lives if it.member == life.member]
    queued_at = min(it.mailbox.get(older, inf) for it in lives)
    return record.setup.durable and any(
        event.ltime >= call.event.ltime
        and call.began < record.handled_at(event)
        and min(it.accepted.get(event, inf) for it in lives) <= queued_at
        for event in life.may_have_inherited()
    )


def _can_follow(record, newer, replayed):
    """It cannot if an operator skips it, or if the whole past is replayed and no other has it."""
    life = replayed.life
    is_replay = replayed.event in life.accepted and replayed.event not in life.coalesced
    if not (is_replay and life.had_before(replayed.event)):
        return True  # no replay has brought it again
    if any(it.event is newer and it.life is replayed.life for it in record.skips):
        return False
    if record.setup.has_snapshots or record.setup.joining != "replay":
        return True
    others = (it for it in record.lives if it.member != replayed.life.member)
    return any(newer in it.accepted for it in others)


def _has_replaced(life, older, newer):
    order = [it for it in life.coalesced if it in (older, newer)]
    return newer.may_replace(older) and order == [older, newer]


def _knows(record, life, newer, late):
    """Whether a daemon had learned that one call has made the other needless."""
    if life is newer.life:
        stored = late.life.earlier if record.setup.durable else None
        is_stored = (
            stored is not None
            and late.event in stored.coalesced
            and stored.mailbox.get(late.event, inf) >= stored.stopping_at
        )
        is_replaceable = is_stored and late.event not in late.life.accepted
        return is_replaceable or _has_replaced(life, late.event, newer.event)
    learned_at = max(newer.ended, life.mailbox.get(newer.event, late.began)) + POLL_TIME
    is_idle = any(learned_at <= it.at < late.began and not it.waiting for it in life.statuses)
    return (
        _has_replaced(life, late.event, newer.event)
        and is_idle
        and record.failed_at(newer.event, life.member) > newer.ended
        and not record.was_cut(newer.began, learned_at)
    )


def is_asked(record, witness, call):
    """Whether the caller reaches the witness, or a later daemon that has its receipts."""
    setup, life = record.setup, record.life_of(witness.member, call.began)
    if life is None or not record.reaches(call, witness.member):
        return False
    while life is not witness:
        life = life.earlier
        if life is None or not setup.has_snapshots:
            return False
        if life.has_left and not setup.rejoins_after_leave:
            return False
    return True
