"""The notes with which `serfctl status` points to a plugin's events that wait for a person.

They are derived at each request from the plugin's `Logbook`, which lists its failed events, and
from the `DeliveryView` that judges those. So they last exactly as long as their cause.
"""

from collections.abc import Iterator

from serfd.agent.reminder import Reminder
from serfd.events import UserEvent
from serfd.plugin_host.dead_letters.delivery_view import DeliveryView
from serfd.plugin_host.delivery.hold_up import HOLD_UP_MAX
from serfd.plugin_host.delivery.logbook import SUPERSEDED, identity_of
from serfd.plugin_host.delivery.logbook_entries import Logged, UnqueuedEvent
from serfd.plugin_host.hook_calls import hook_of


def reminders_of(view: DeliveryView) -> Iterator[Reminder]:
    """Yield a note about a plugin's failed events, and one about those behind a long call."""
    plugin = view.plugin
    advice = f"see serfctl deliveries {plugin.name}"
    # With the option `once`, an event that has failed here may yet succeed.
    passed_on = set(map(identity_of, view.shared))
    failed = [event for event, failure in view.failed if not failure.is_silent]
    given_up = [event for event in failed if identity_of(event) not in passed_on]
    count = sum(is_worth_a_retry(event, view) for event in given_up)
    if count:
        text = f"plugin {plugin.name} has {count} failed event(s) to retry or skip; {advice}"
        # Where `serfctl` has shown the lost events, it leaves out this reminder about the same
        # failures.
        yield Reminder(text, is_among_lost_events=bool(view.runner.lost_events))
    book = view.logbook
    if book.lost:
        lost = f"has lost {book.lost} event(s) to a long outage or a full queue"
        yield Reminder(f"plugin {plugin.name} {lost}; see the log, and end this note with a reload")
    if not book.is_fire_and_forget and _keeps_event_waiting(view):
        text = f"plugin {plugin.name} has kept an event waiting for over a minute; {advice}"
        yield Reminder(text)


def is_worth_a_retry(event: Logged, view: DeliveryView) -> bool:
    """Return whether a failed event can be retried, and nothing newer has made up for it."""
    # A query, for example, cannot be delivered again. Nor can an event for which the plugin no
    # longer has a hook.
    if isinstance(event, UnqueuedEvent) or hook_of(event) not in view.plugin.hooks:
        return False
    if not view.logbook.may_change(event):
        return False
    if isinstance(event, UserEvent):
        failure = view.logbook.failure_of(event)
        return failure is not None and failure.outdated != SUPERSEDED
    # A change of members or services needs no retry if `resync_members` repeats it anyway, or if a
    # retry could undo something newer.
    return not view.deliveries.makes_up_for(event) and not view.why_outdated(event)


def _keeps_event_waiting(view: DeliveryView) -> bool:
    """Return whether an event that has a handler has waited too long behind a running one."""
    # The running events come first. Of the rest, the oldest with a handler decides.
    for entry in view.entries:
        if entry.is_running or view.deliveries.has_no_handler(entry.event):
            continue
        first = view.entries[0]
        # With `handlers_dir`, any event may yet get a script. But every restart queues changes of
        # members, and those are no reason for a note about a script that has outlasted it.
        is_after_restart = first.run is not None and not first.run.script
        is_change = not isinstance(entry.event, UserEvent)
        if is_after_restart and is_change and not view.deliveries.has_filter_for(entry.event):
            continue
        # An event from before a restart has no arrival time, and counts from the opening of the
        # mailbox.
        since = entry.since or view.logbook.mailbox_opened_at
        return first.is_running and view.plugin.agent.wall_clock() - since > HOLD_UP_MAX
    return False
