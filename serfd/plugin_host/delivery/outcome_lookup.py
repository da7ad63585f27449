"""Finds out what has become of a user event in one plugin, when a member asks for `event -wait`.

`serfctl event -wait` names the event by a digest, whose first 8 bytes are its Lamport time. The
event is sought among the running and waiting ones, then in the notes on recent outcomes and among
the failed events, and last in the node's `EventIntake`, which knows the events that it has emitted
or coalesced away.
"""

from functools import partial

from serfd.agent.event_intake import EventIntake
from serfd.agent.event_outcomes import OutcomeState, PluginOutcome
from serfd.base.text import cut, escape_line
from serfd.events import UserEvent
from serfd.plugin_host.delivery.deliveries import Deliveries
from serfd.plugin_host.delivery.keeping import has_stand_ins
from serfd.plugin_host.delivery.logbook import Logbook, id_of
from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.delivery.unfinished import Unfinished, unfinished
from serfd.protocol.serf.user_events import event_digest

DETAIL_MAX = 500
"""The most characters of an outcome's detail."""


def outcome_in(
    runner: PluginRunner, digest: bytes, name: str, intake: EventIntake
) -> PluginOutcome | None:
    """Return the outcome of the event with this digest; None if the plugin has no part in it.

    `name` is the event's name, or empty if that was too long for the question.
    """
    plugin = runner.plugin
    if "user_event" not in plugin.hooks:
        return None
    if not plugin.traits.has_handlers:
        advice = plugin.traits.unknown_outcomes.get(name)
        return PluginOutcome(plugin.name, OutcomeState.UNKNOWN, advice) if advice else None
    deliveries = runner.deliveries
    lookup = _Lookup(deliveries.logbook, plugin.name, digest, once=has_stand_ins(plugin))
    entries = list(unfinished(deliveries, plugin.agent.wall_clock()))
    return (
        lookup.among(entries, deliveries)
        or lookup.in_notes()
        or lookup.without_trace(entries, deliveries, name, intake)
    )


def outcome_left_in(book: Logbook, plugin: str, digest: bytes) -> PluginOutcome | None:
    """Return the outcome in a plugin that a reload has removed; None if it had not got that far."""
    lookup = _Lookup(book, plugin, digest, once=False)
    if any(lookup.is_sought(run.event) for run in book.running()):
        return PluginOutcome(plugin, OutcomeState.RUNNING)
    return lookup.in_notes()


class _Lookup:
    """Looks for one event in the places that it passes, from the mailbox back to the node."""

    def __init__(self, book: Logbook, plugin: str, digest: bytes, *, once: bool) -> None:
        self._book = book
        self._digest = digest
        self._ltime = int.from_bytes(digest[:8])
        self._outcome = partial(PluginOutcome, plugin, once=once)

    def among(self, entries: list[Unfinished], deliveries: Deliveries) -> PluginOutcome | None:
        for place, entry in enumerate(entries):
            if not self.is_sought(entry.event):
                continue
            if not entry.key:  # only its scripts remain; a note tells of those that wait
                return self._outcome(OutcomeState.RUNNING) if entry.run else None
            has_scripts = entry.run is not None or entry.key in deliveries.open
            if not has_scripts and deliveries.has_no_handler(entry.event):
                return self.in_notes() or self._outcome(OutcomeState.NONE)  # it may have failed
            if entry.is_running:
                failures = self._book.failed_calls(entry.event, entry.key).attempts
                return self._outcome(OutcomeState.RUNNING, f"attempt {failures + 1}")
            awaited = entry.waits_for or (f"{place} earlier event(s)" if place else "its turn")
            return self._outcome(OutcomeState.WAITING, f"for {awaited}")
        return None

    def in_notes(self) -> PluginOutcome | None:
        note = next((note for note in self._book.outcomes if self.is_sought(note.event)), None)
        if note is None:
            return None
        # Somebody is waiting for this event, so its note becomes the last to be evicted.
        self._book.outcomes.keep(note)
        # An earlier daemon's script may still run for an event whose replay was skipped.
        if any(run.event_id == id_of(note.event) for run in self._book.running()):
            return self._outcome(OutcomeState.RUNNING)
        return self._outcome(
            note.state,
            cut(escape_line(note.detail), DETAIL_MAX),
            full_error=self._full_error(note.event) if note.state is OutcomeState.FAILED else "",
            age=self._book.outcomes.age_of(note),
        )

    def without_trace(
        self, entries: list[Unfinished], deliveries: Deliveries, name: str, intake: EventIntake
    ) -> PluginOutcome:
        is_replaced = any(map(self.is_sought, intake.receiver.replaced))
        if not is_replaced and not intake.is_past(self._digest):
            return self._outcome(OutcomeState.WAITING, "for the event to arrive or be coalesced")
        # The notes end with their daemon, but the failed events do not.
        for event, failure in self._book.failed.values():
            if self.is_sought(event):
                detail = "see serfctl deliveries there"
                return self._outcome(OutcomeState.FAILED, detail, full_error=failure.error)
        # The node is done with the event, but this plugin has no trace of it. Handlers are chosen
        # by name alone, so a stand-in without payload shows whether any would have run.
        namesake = UserEvent(self._ltime, name, b"", coalesce=False)
        if name and deliveries.has_no_handler(namesake):
            return self._outcome(OutcomeState.NONE)
        if is_replaced:
            return self._outcome(OutcomeState.REPLACED, "by a newer event of its name")
        if any(entry.run and not entry.run.script and not entry.key for entry in entries):
            # That script may be this event's, and a rollback must not race it.
            return self._outcome(OutcomeState.WAITING, "for a script from before a restart")
        why = "no record of the event, as after a restart or with a full mailbox"
        return self._outcome(OutcomeState.MISSED, why)

    def _full_error(self, event: UserEvent) -> str:
        # Scripts that may only be filters (`silent_exits`) are recorded apart from the
        # other failures, so both lists are needed.
        errors = [run.error for run in self._book.silent_exits if self.is_sought(run.event)]
        failure = self._book.failure_of(event)
        return "; ".join([failure.error, *errors] if failure else errors)

    def is_sought(self, event: object) -> bool:
        """Return whether this is the event that is being sought."""
        if not isinstance(event, UserEvent) or event.ltime != self._ltime:
            return False
        return event_digest(event) == self._digest
