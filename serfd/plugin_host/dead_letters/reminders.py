"""The notes with which `serfctl status` points to a plugin's events that wait for a person.

They are derived at each request from the plugin's `Table`, by the `DeliveryView`. So they last
exactly as long as their cause.
"""

from collections.abc import Iterator

from serfd.agent.reminder import Reminder
from serfd.events import UserEvent
from serfd.plugin_host.dead_letters.delivery_view import DeliveryView
from serfd.plugin_host.delivery.hold_up import HOLD_UP_MAX
from serfd.plugin_host.delivery.row import SUPERSEDED, PastEvent, Row, UnqueuedEvent, identity_of
from serfd.plugin_host.hook_calls import hook_of


def reminders_of(view: DeliveryView) -> Iterator[Reminder]:
    """Yield a note about a plugin's failed events, and one about those behind a long call."""
    plugin = view.plugin
    advice = f"see serfctl deliveries {plugin.name}"
    # With the option `once`, an event that has failed here may yet succeed.
    passed_on = set(map(identity_of, view.shared))
    given_up = [row for row in view.failed if identity_of(row.event) not in passed_on]
    count = sum(is_worth_a_retry(row, view) for row in given_up if not row.is_silent)
    if count:
        text = f"plugin {plugin.name} has {count} failed event(s) to retry or skip; {advice}"
        # Where `serfctl` has shown the lost events, it leaves out this reminder about the same
        # failures.
        yield Reminder(text, is_among_lost_events=bool(view.runner.lost_events))
    table = view.table
    if table.lost:
        lost = f"has lost {table.lost} event(s) to a long outage or a full queue"
        yield Reminder(f"plugin {plugin.name} {lost}; see the log, and end this note with a reload")
    if plugin.traits.has_handlers and _keeps_event_waiting(view):
        text = f"plugin {plugin.name} has kept an event waiting for over a minute; {advice}"
        yield Reminder(text)


def is_worth_a_retry(row: Row, view: DeliveryView) -> bool:
    """Return whether a failed event can be retried, and nothing newer has made up for it."""
    # A query, for example, cannot be delivered again. Nor can an event for which the plugin no
    # longer has a hook.
    event = row.event
    if isinstance(event, UnqueuedEvent | PastEvent) or hook_of(event) not in view.plugin.hooks:
        return False
    if isinstance(event, UserEvent):
        return row.outdated != SUPERSEDED
    # A change of members or services needs no retry if `resync_members` repeats it anyway, or if a
    # retry could undo something newer.
    return not view.option.makes_up_for(event) and not view.why_outdated(event)


def _keeps_event_waiting(view: DeliveryView) -> bool:
    """Return whether an event that has a handler has waited too long behind a running one."""
    # The running events come first. Of the rest, the oldest with a handler decides.
    for entry in view.entries:
        if (
            entry.is_running
            or entry.row.is_detached
            or view.context.has_no_handler(entry.row.event)
        ):
            continue
        first = view.entries[0]
        # With `handlers_dir`, any event may yet get a script. But members change all the time.
        is_change = not isinstance(entry.row.event, UserEvent)
        if is_change and not view.context.terms.matches(entry.row.event):
            continue
        # An event from before a restart counts from the opening of the mailbox.
        since = max(entry.row.queued_at, view.table.opened_at)
        return first.is_running and view.plugin.agent.wall_clock() - since > HOLD_UP_MAX
    return False
