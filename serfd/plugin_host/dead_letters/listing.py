"""The rows and the notes that `serfctl deliveries` lists for one plugin.

The brief list is that of all plugins together.
"""

from collections.abc import Iterator

from msgspec import UNSET, Struct, UnsetType

from serfd.agent.mailbox import Lost
from serfd.base.text import cut
from serfd.events import MemberEvent, ServiceEvent, UserEvent
from serfd.plugin_host.dead_letters.delivery_view import DeliveryView
from serfd.plugin_host.delivery.logbook import id_of
from serfd.plugin_host.delivery.logbook_entries import FailedCalls, Logged, UnqueuedEvent
from serfd.plugin_host.loading.building import LoadedPlugin

BRIEF_MAX = 20
"""The list of all plugins has this many failed events of each, and as many waiting ones."""
PAYLOAD_MAX = 1024
"""The most characters of a payload in the list."""
NAMES_MAX = 64
"""The most members that the list names for one event."""

_REPEATS_ITSELF = "this plugin repeats and reports its failures itself; see serfctl plugins"


class DeliveryRow(Struct):
    """One event of one plugin; docs/spec/deliveries.md describes the fields."""

    plugin: str
    id: str
    state: str
    age: int | None
    attempts: int
    error: str
    event: str = "user"
    name: str = ""
    payload: str = ""
    members: list[str] = []
    by: str = ""
    waits_for: str = ""
    outdated: str = ""
    # Most rows lack these:
    script: str | UnsetType = UNSET
    pid: int | UnsetType = UNSET
    script_age: int | UnsetType = UNSET
    in_background: bool | UnsetType = UNSET


def rows_of(view: DeliveryView, *, is_brief: bool) -> Iterator[DeliveryRow]:
    """Yield a plugin's ended, failed, running and waiting events."""
    yield from _ended_rows(view)
    yield from _failed_rows(view, is_brief=is_brief)
    yield from _unfinished_rows(view, is_brief=is_brief)


def notes_of(view: DeliveryView, *, is_brief: bool) -> Iterator[str]:
    """Yield a sentence about each thing that `rows_of` leaves out."""
    plugin = view.plugin
    book = view.logbook
    if book.is_fire_and_forget and plugin.traits.retry_advice:
        yield f"successful posts are not listed. {plugin.traits.retry_advice.format(plugin.name)}"
    elif book.is_fire_and_forget and not is_brief:
        yield _REPEATS_ITSELF
    if plugin.options.resync_members and any(view.deliveries.errors):
        yield "resync_members repeats the changes of members that have failed; see serfctl status"
    more = sum(max(0, len(events) - BRIEF_MAX) for events in (view.failed, view.entries))
    if is_brief and more:
        yield f"{more} more events; run serfctl deliveries {plugin.name}"
    if book.failed and book.forgotten:
        yield f"{book.forgotten} older failures are no longer listed"


def why_refused(plugin: LoadedPlugin) -> str:
    """Return why a fire-and-forget plugin allows no retry or skip, and what would allow them."""
    advice = plugin.traits.retry_advice.format(plugin.name)
    return f"its failed posts cannot be retried or skipped. {advice}" if advice else _REPEATS_ITSELF


def _ended_rows(view: DeliveryView) -> list[DeliveryRow]:
    own_name = view.plugin.agent.name
    listed: list[Logged] = []
    rows = []
    for ended in view.logbook.ended_events():
        # With `once`, the cluster knows better than this member how an event has ended.
        shared_outcome = view.deliveries.outcome(ended.event)
        if shared_outcome and ended.event in listed:
            # The event has ended twice in the logbook: when another member's receipt for it came,
            # and when its retry reached the head of this member's queue. It is listed once.
            continue
        listed.append(ended.event)
        state, member = shared_outcome or (ended.ending, own_name)
        row = _row(view, ended.event, state, ended.time, ended.failed_calls)
        row.by = member
        if state == "handled" and member == own_name:
            row.attempts += 1  # the call that has succeeded
        rows.append(row)
    return rows


def _failed_rows(view: DeliveryView, *, is_brief: bool) -> list[DeliveryRow]:
    book = view.logbook
    rows = [
        _row(view, run.event, "failed", run.time, FailedCalls(1, run.error))
        for run in book.silent_exits
    ]
    listed = view.failed[-BRIEF_MAX:] if is_brief else view.failed
    for event, failure in listed:
        calls = FailedCalls(failure.attempts, failure.error)
        row = _row(view, event, "failed", failure.time, calls)
        if book.may_change(event):
            row.outdated = view.why_outdated(event)
        rows.append(row)
    if book.is_fire_and_forget:
        # Put the silent exits between the other failures, the oldest first.
        rows.sort(key=lambda row: row.age or 0, reverse=True)
    return rows


def _unfinished_rows(view: DeliveryView, *, is_brief: bool) -> Iterator[DeliveryRow]:
    for entry in view.entries[: BRIEF_MAX if is_brief else None]:
        calls = view.logbook.failed_calls(entry.event, entry.key)
        state = "running" if entry.is_running else "waiting"
        row = _row(view, entry.event, state, entry.since, calls)
        row.waits_for = entry.waits_for
        # A script that has outlasted its failed hook belongs to a call that was counted.
        if entry.is_running and (entry.key or not row.attempts):
            row.attempts += 1
        if not entry.key or entry.key in view.deliveries.open:
            row.in_background = True
        # A script that is still starting has the id 0, which `kill` takes for the caller's group.
        pid = entry.run and entry.run.find_pid()
        if entry.run and pid:
            row.script = entry.run.script
            row.pid = pid
            row.script_age = view.age_of(entry.run.began)
        yield row


def _row(
    view: DeliveryView, event: Logged, state: str, time: float | None, calls: FailedCalls
) -> DeliveryRow:
    row = DeliveryRow(
        plugin=view.plugin.name,
        id=id_of(event),
        state=state,
        age=None if time is None else view.age_of(time),
        attempts=calls.attempts,
        error=calls.last_error,
    )
    match event:
        case UserEvent():
            row.name = cut(event.name)
            row.payload = cut(event.payload.decode(errors="backslashreplace"), PAYLOAD_MAX)
        case MemberEvent():
            row.event = event.name
            row.members = [member.name for member in event.members[:NAMES_MAX]]
        case ServiceEvent():
            row.event = "service-changed"
            row.members = [change.instance.member.name for change in event.changes[:NAMES_MAX]]
        case UnqueuedEvent():
            row.event = event.event
            row.name = event.name
        case Lost():
            row.event = "events-lost"
    return row
