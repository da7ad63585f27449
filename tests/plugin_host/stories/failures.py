"""The judges of *Shown until repaired*: which failed events `status` and the alerts name."""

from math import inf

from tests.plugin_host.stories.record import End, failed_names

INVARIANT = "Shown until repaired"
LAG = 20
"""Seconds in which a member learns of a success, even if packets are lost."""


def needless_alerts(record):
    """An alert names only events that have failed on its member, and that nothing has replaced."""
    for life in record.lives:
        for status in life.statuses:
            for name in failed_names(status.alerts):
                events = (it for it in record.events if it.name == name)
                if not any(_may_be_owed(record, it, life, status.at) for it in events):
                    yield f"{life} raises an alert for {name} at {status.at:.0f}"


def hidden_failures(record):
    """At the end, a member warns of each event that has failed there, and is not replaced."""
    for life in record.lives:
        if life.ended < inf:
            continue
        warned = failed_names(life.statuses[-1].problems)
        for call in record.calls:
            is_own = call.life.member == life.member and not call.life.is_killed
            is_kept = call.life is life or record.setup.durable  # `durable = false` stores nothing
            is_hidden = call.has_failed and is_own and is_kept and call.event.name not in warned
            if is_hidden and not _may_be_replaced(record, call):
                yield f"{life} does not warn of {call}"


def _may_be_owed(record, event, life, now):
    calls = (it for it in event.calls if it.life.member == life.member and not it.has_worked)
    failures = [it.ended for it in calls if it.end is not End.POSTPONED]
    failures += record.uncalled.get((event, life.member), ())
    failed_at = max((at for at in failures if at <= now), default=inf)
    if failed_at == inf:
        return False
    for call in _successes(record, life, event.name):
        is_newer = call.event.ltime > event.ltime and call.event.choice == event.choice
        replaces = (call.event is event or is_newer) and failed_at < call.ended < now - LAG
        moments = call.ended + LAG, now  # what a member has learned outlasts the caller's restart
        if replaces and any(_can_tell(record, call, life, at) for at in moments):
            return False
    return True


def _can_tell(record, call, life, now):
    """Whether the member that has made a call has stored its result, and is in reach."""
    caller = record.life_of(call.life.member, now)
    is_stored = record.setup.durable and not call.life.is_killed  # `durable = false` stores none
    is_known = is_stored or call.life is caller
    if caller is None or not is_known or not caller.runs(now - LAG, now):
        return False
    since = max(now - LAG, life.met_at + LAG, caller.met_at + LAG)
    return caller is life or (since <= now and not record.was_cut(now - 3 * LAG, now))


def _may_be_replaced(record, failure):
    event = failure.event
    if record.handled_at(event, None if record.setup.once else failure.life.member) < inf:
        return True
    # Events with one Lamport time have no order, so the first failure decides for all members.
    failures = (it for it in event.calls if it.has_failed)
    failed_at = next(failures).ended if record.setup.once else failure.ended
    return any(
        call.event.ltime > event.ltime or call.ended > failed_at
        for call in _successes(record, failure.life, event.name)
    )


def _successes(record, life, name):
    """Yield the successful calls for events of a name that count for a member."""
    for call in record.calls:
        counts = record.setup.once or call.life.member == life.member
        if counts and call.has_worked and call.event.name == name:
            yield call
