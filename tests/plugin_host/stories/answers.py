"""The judges of `serfctl event -wait`. They compare its answers with the hooks' own record."""

from math import inf

from tests.plugin_host.stories.record import EVERYBODY

INVARIANT = "status 0 means that the event has succeeded, and a healthy cluster gets 0 promptly"

RETURN_TIME = 20
"""Seconds for which a member that has left is expected back."""
JOIN_TIME = 6
"""Seconds in which a daemon that starts in a sound network has joined."""
STORE_TIME = 15
"""Seconds in which a daemon has stored the members that it has met."""
ANSWER_TIME = 3
"""Seconds from the last handler's end to the answer."""


def false_successes(record):
    """Each chosen member has run the event before the answer, or with `once` one has."""
    for wait in record.waits_of_clients:
        if wait.result != "succeeded":
            continue
        callers = {call.life.member for call in _successes(wait)}
        if not callers:
            yield f"{wait.event} has succeeded without a successful call"
        elif not record.setup.once:
            members = {life.member for life in record.lives if _owes(record, life, wait)}
            for member in sorted(members - callers):
                if not _stays_away(record, member, wait) and not is_stranger(record, member, wait):
                    yield f"{wait.event} has succeeded without {member}"


def false_failures(record):
    """A failure is reported only if a call has failed, or the event will never get one."""
    for wait in record.waits_of_clients:
        has_failed = any(call.has_failed for call in wait.event.calls)
        is_replaced = any(event.may_replace(wait.event) for event in record.events)
        has_cause = has_failed or is_replaced or _is_superseded(record, wait)
        if wait.result == "failed" and not has_cause and not _is_missed(record, wait):
            yield f"{wait.event} has failed without a cause"


def slow_or_wrong_in_health(wait):
    """Return what is wrong with the answer to a wait that no fault has touched, or ""."""
    if wait.result != "succeeded":
        return f"a healthy cluster has answered {wait.result!r} for {wait.event}"
    delay = wait.ended - max(call.ended for call in wait.event.calls)
    return f"the answer for {wait.event} took {delay:.1f} s" if delay > ANSWER_TIME else ""


def is_stranger(record, member, wait):
    """Whether the sender neither lists a member, nor can remember it from before a restart."""
    if member in wait.listed:
        return False
    life = record.life_of(wait.member, wait.began)
    while life is not None and (life := life.earlier) is not None and not life.has_left:
        if any(member in call.sees and call.began + STORE_TIME < life.ended for call in life.calls):
            return False
    return True


def _owes(record, life, wait):
    """Whether a member is chosen, and the asker can know that from its list or from the member."""
    event, member = wait.event, life.member
    if life.began > event.sent_at:
        return False
    if all(record.chosen_during(event, member, until=wait.ended)):
        return True
    if member in wait.listed and event.choice.has(member, wait.listed[member]):
        return True
    is_in_reach = life.runs(event.sent_at, wait.ended) and member in wait.living
    is_chosen = all(record.chosen_during(event, member, event.sent_at, wait.ended))
    has_taken = life.accepted.get(event, inf) < wait.began
    is_calm = not _was_disturbed(record, wait.began, wait.ended)
    return is_in_reach and is_calm and (is_chosen or has_taken)


def _is_missed(record, wait):
    """Whether all that report a failure have restarted without a snapshot, and never had the event.

    They cannot tell whether their last daemon has handled it, so they make no call.
    """
    if record.setup.has_snapshots:
        return False
    starts = (it for it in record.lives if wait.event.sent_at < it.began <= wait.ended)
    members = {life.member for life in starts if life.earlier is not None} & wait.failed_on
    has_had_it = any(wait.event in it.mailbox for it in record.lives if it.member in members)
    return bool(members) and members == wait.failed_on and not has_had_it


def _is_superseded(record, wait):
    """With `once`, whether the event has waited for a member while a newer one for it has worked.

    Such a member lists the event as failed, and makes no call (spec/once.md, section 6).
    """
    event = wait.event
    if not record.setup.once or event.choice == EVERYBODY:
        return False
    for life in record.lives:
        listed_at = record.superseded.get((event, life.member), inf)
        if not event.sent_at < life.began <= listed_at <= wait.ended:
            continue
        for call in record.calls:
            newer = call.event
            is_newer = newer.name == event.name and newer.ltime > event.ltime
            is_for_it = any(record.chosen_during(newer, life.member, until=listed_at))
            if is_newer and is_for_it and call.has_worked and call.ended <= listed_at:
                return True
    return False


def _successes(wait):
    return [call for call in wait.event.calls if call.has_worked and call.ended <= wait.ended]


def _stays_away(record, member, wait):
    """Whether a member has left, and has not been able to rejoin in the time that it gets."""
    lives = [life for life in record.lives if life.member == member]
    leaves = [life.stopping_at for life in lives if life.has_left and life.stopping_at < wait.ended]
    if not leaves or wait.ended < leaves[-1] + RETURN_TIME:
        return False
    for life in lives:
        is_back = leaves[-1] < life.began and life.began + JOIN_TIME < min(life.ended, wait.ended)
        if is_back and not _was_disturbed(record, life.began, wait.ended):
            return False
    return True


def _was_disturbed(record, since, until):
    has_loss = any(began <= until and since <= ended for began, ended in record.losses)
    return has_loss or record.was_cut(since, until)
