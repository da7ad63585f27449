"""The judges of `serfctl event -wait`. They compare its answers with the hooks' own record."""

from math import inf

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
    """A failure is reported only if a call has failed, or a newer event may have replaced it."""
    for wait in record.waits_of_clients:
        has_failed = any(call.has_failed for call in wait.event.calls)
        is_replaced = any(event.may_replace(wait.event) for event in record.events)
        if wait.result == "failed" and not has_failed and not is_replaced:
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
