"""The judges of *Never stuck in silence*. They read what `status` said every two seconds."""

from math import inf

from serfd.plugin_host.delivery.row import HOLD_UP_MAX
from serfd.plugin_host.hook_calls import FAILURES_MAX
from serfd.plugin_host.once.hook_health import YIELDS_MAX
from serfd.plugin_host.once.ledger import PAUSE
from tests.plugin_host.stories.hooks import PLUGIN
from tests.plugin_host.stories.record import End, failed_names

INVARIANT = "Never stuck in silence"
LAG = 15
"""Seconds in which a member learns of another's call, even if packets are lost."""


def silent_waits(record):
    """A member whose event has not moved for a minute says so, and names the member in a call."""
    successes = [it.ended for it in record.calls if it.has_worked]
    for life in record.lives:
        waits = record.waits(life).values()
        moves = [*successes, *(it.asked for it in record.skips), *life.reloads, *_own_moves(life)]
        # A member that is cut off learns of the others' moves only when it is back.
        moves += [
            cut.ended for cut in record.cuts if any(cut.began < at < cut.ended for at in moves)
        ]
        for status in life.statuses:
            since, now = status.at - HOLD_UP_MAX - LAG, status.at
            if not any(began <= since and now < ended for began, ended in waits):
                continue
            if any(since <= at <= now for at in moves) or _is_in_call(life, now):
                continue
            standstills = [it for it in status.problems if not failed_names([it])]
            if not (standstills or status.waits):
                yield f"{life} lists nothing at {now:.0f}, although its events wait"
            elif life.runs(since, now) and not record.was_cut(since, now):
                yield from _unnamed_callers(record, life, status, since)


def unlisted_failures(record):
    """A member stays listed after three events in a row fail there, and work at once on others."""
    for life in record.lives:
        for status in life.statuses:
            calls = [it for it in life.calls if it.ended <= status.at]
            since = max([life.loaded_at(status.at), *(it.ended for it in calls if it.has_worked)])
            failed = {it.event for it in calls if it.has_failed and it.began > since}
            # An event that no other member had at the time counts as lost, whatever follows.
            lost = status.lost - next(it.lost for it in life.statuses if it.at >= since)
            blamed = _longest_row(record, life, set(filter(_has_worked_at_once, failed)))
            if blamed - lost < FAILURES_MAX or record.was_cut(since, status.at):
                continue
            is_outdone = all(_worked_at(it) + LAG < status.at for it in failed)
            if is_outdone and not any(it.subject == PLUGIN for it in status.problems):
                yield f"{life} is not listed at {status.at:.0f}, after {len(failed)} failed events"


def uncounted_losses(record):
    """A member counts the events that have failed there, and have worked nowhere.

    One that is superseded before its next attempt is listed as outdated instead.
    """
    for life in record.lives:
        if life.ended == inf:
            since = life.loaded_at(inf)
            failed = {it.event for it in life.calls if it.has_failed and it.began > since}
            failed -= {event for event, member in record.superseded if member == life.member}
            lost = [it for it in failed if record.handled_at(it) == inf]
            if (counted := life.statuses[-1].lost) < len(lost):
                yield f"{life} counts {counted} lost events, not {lost}"


def silent_stops(record):
    """Without `durable`, a warning tells of an event whose holders have all stopped in order."""
    for event in record.events:
        holders = [it for it in record.lives if it.mailbox.get(event, inf) < it.stopping_at]
        is_open = record.handled_at(event) == inf and not any(it.has_failed for it in event.calls)
        if record.setup.durable or not holders or not is_open:
            continue
        if any(it.is_killed or it.ended == inf for it in holders):
            continue
        listings = ((it, record.superseded.get((event, it.member), inf)) for it in holders)
        if any(life.began <= at < life.stopping_at for life, at in listings):
            continue  # a holder has rightly listed it as replaced, so the stop has not lost it
        warnings = "events are dropped", "not run: this member has left"
        warned = [at for at, text in record.warnings if any(it in text for it in warnings)]
        if not any(it.stopping_at <= at <= it.ended for it in holders for at in warned):
            yield f"{holders} have stopped, and none warns that {event} is lost"


def false_alarms(record):
    """A member whose own hooks work, however slowly, raises no alert, and no wait stays listed.

    `failures.py` judges the alerts about failed events, which outlast a daemon.
    """
    for life in record.lives:
        troubles = [it.began for it in life.calls if it.has_failed or it.end is End.POSTPONED]
        troubled_at = min([inf, *troubles, *(at for at, works in life.starts if not works)])
        for status in life.statuses:
            alerts = [it for it in status.alerts if not failed_names([it])]
            if alerts and status.at < troubled_at:
                yield f"{life} raises an alert at {status.at:.0f}: {alerts[0].cause}"
        if life.ended == inf and life.statuses[-1].waits:
            yield f"{life} still lists a wait at the end"


def _worked_at(event):
    return min((it.ended for it in event.calls if it.has_worked), default=inf)


def _longest_row(record, life, failed):
    """Return the most of these events in a row. Those for which the member goes last end none."""
    if len(failed) < FAILURES_MAX:
        return len(failed)
    longest = row = goes_last = 0
    for event in (call.event for call in record.calls if call.has_worked):
        if event in failed:
            row += 1
            longest = max(longest, row)
            last = [call for call in event.calls if call.life is life][-1]
            goes_last = YIELDS_MAX if last.ended > last.began + PAUSE else 1
        elif goes_last:
            goes_last -= 1
        else:
            row = 0
    return longest


def _has_worked_at_once(event):
    """Whether the event's first success was the first attempt of that member."""
    have_tried = set()
    for call in event.calls:
        if call.has_worked:
            return call.life not in have_tried
        have_tried.add(call.life)
    return False


def _own_moves(life):
    """Yield the times at which a member's minute begins anew. Postponing again is no move."""
    yield from (at for at, works in life.starts if works)
    for before, call in zip([None, *life.calls], life.calls, strict=False):
        is_again = before and before.event is call.event and before.end is call.end is End.POSTPONED
        if not is_again:
            yield call.ended


def _is_in_call(life, moment):
    return any(it.began <= moment < it.ended for it in life.calls)


def _unnamed_callers(record, life, status, since):
    for call in record.calls:
        is_awaited = call.began < since and status.at < min(call.ended, call.life.stopping_at)
        # A member may wait for one that waits in turn, and several choices may be in a call.
        is_awaited &= all(record.chosen_during(call.event, life.member))
        calls = (other for other in record.calls if other.began < status.at and since < other.ended)
        is_awaited &= all(other.event.choice == call.event.choice for other in calls)
        if is_awaited and record.reaches(call, life.member):
            waits = status.waits
            if waits and call.life.member not in waits[0]:
                yield f"at {status.at:.0f}, {life} waits for {call}, but says: {waits[0]}"
