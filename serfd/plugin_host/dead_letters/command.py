"""`DeliveriesCommand`: serves one request of `serfctl deliveries` for one plugin.

`DeliveryView` decides what is allowed. A failed event has left the mailbox, so its key is None.
"""

import logging
from collections.abc import Iterator
from typing import Literal

from twisted.internet.defer import gatherResults

from serfd.agent.reminder import Reminder
from serfd.base.errors import CommandError
from serfd.base.text import shown
from serfd.events import UserEvent
from serfd.plugin_host.dead_letters.delivery_view import DeliveryView
from serfd.plugin_host.dead_letters.listing import (
    BRIEF_MAX,
    DeliveryRow,
    notes_of,
    rows_of,
    why_refused,
)
from serfd.plugin_host.dead_letters.reminders import is_worth_a_retry, reminders_of
from serfd.plugin_host.dead_letters.sharing import unfinished_rows
from serfd.plugin_host.delivery.keeping import has_stand_ins
from serfd.plugin_host.delivery.logbook import id_of, identity_of
from serfd.plugin_host.delivery.logbook_entries import Logged, UnqueuedEvent
from serfd.plugin_host.hook_calls import hook_of, names_text

_RESYNCED = "resync_members repeats a change of members for as long as it is true"

log = logging.getLogger("serfd.hooks.runner")


class DeliveriesCommand(DeliveryView):
    """Lists the events of its view, and carries out the retries and skips that the view allows."""

    def rows(self, *, is_brief: bool) -> Iterator[DeliveryRow]:
        """Yield the plugin's events."""
        return rows_of(self, is_brief=is_brief)

    def notes(self, *, is_brief: bool) -> Iterator[str]:
        """Yield a sentence about each thing that `rows` leaves out."""
        for note in notes_of(self, is_brief=is_brief):
            yield f"plugin {self.plugin.name}: {note}"

    def unfinished(self, *, with_output: bool) -> Iterator[DeliveryRow]:
        """Yield the plugin's part of `serfctl deliveries -all`."""
        # The keys identify a user's copy of the plugin `script`.
        has_scripts = not self.plugin.table.keys().isdisjoint(("handlers", "handlers_dir"))
        hides_output = (has_scripts or self.plugin.traits.runs_scripts) and not with_output
        rows = self.rows(is_brief=True)
        return unfinished_rows(rows, self.logbook, hides_output=hides_output)

    @property
    def is_long(self) -> bool:
        """Whether a brief list leaves out events."""
        return max(len(self.failed), len(self.entries)) > BRIEF_MAX

    def can_retry(self) -> bool:
        """Return whether a failed event may be retried without `-force`."""
        return any(
            is_worth_a_retry(event, self) and not self.why_outdated(event)
            for event, _ in self.failed
        )

    def reminders(self) -> Iterator[Reminder]:
        """Yield the notes of `serfctl status` about the plugin's events."""
        return reminders_of(self)

    async def change(
        self, action: Literal["retry", "skip"], wanted: str, author: str, *, force: bool
    ) -> dict[str, object]:
        """Retry or skip the event with an id, or `all` failed ones; return the reply for RPC.

        Raises CommandError if the id is unknown, or the plugin allows neither action.
        """
        name = self.plugin.name
        if self.logbook.is_fire_and_forget:
            # Its mailbox does not hold the real work, except for the events that it never finished.
            failed = (each for each in self.select("all") if self.logbook.may_change(each.event))
            selected = [each for each in failed if wanted in ("all", id_of(each.event))]
            if not selected and action == "skip" and self._has_waiting_post(wanted):
                selected = self.select(wanted)
            if not selected:
                raise CommandError(f"plugin {name}: {why_refused(self.plugin)}")
        else:
            selected = self.select(wanted)
        ltimes = (event.ltime for event, _ in selected if isinstance(event, UserEvent))
        # Move the Lamport clock past these events, so that no new event is taken for one of them.
        self._agent.event_intake.resume_after(ltimes)
        act = self._retry if action == "retry" else self._skip
        done = []
        refused = {}
        notes = []
        for event, key in selected:
            try:
                act(event, key, force=force)
            except CommandError as error:
                refused[id_of(event)] = str(error)
                continue
            done.append(event)
            log.info("plugin %s: %s of event %s by %s", name, action, id_of(event), shown(author))
            if self._is_running(key):
                notes.append("the running call goes on, but is not repeated")
        if not selected and self.queued:
            notes.append("all means the failed events; name a running or waiting one by its id")
        if self._shared_outcomes is not None and action == "skip" and done:
            notes = await self._shared_outcomes.announce_skips(done)
        write_errors = await self._store() if done else []
        return {
            "Done": list(map(id_of, done)),
            "Refused": refused,
            "Notes": notes,
            "Warnings": [f"a restart may undo the {action}: {error}" for error in write_errors],
        }

    def _has_waiting_post(self, wanted: str) -> bool:
        """Whether an id names a user event that a webhook without `once` keeps in its mailbox."""
        if self.plugin.traits.posted is None or has_stand_ins(self.plugin):
            return False
        queued = self.queued.values()
        return any(isinstance(event, UserEvent) and id_of(event) == wanted for event in queued)

    def _is_running(self, key: int | None) -> bool:
        return any(entry.is_running and entry.key == key for entry in self.entries)

    def _retry(self, event: Logged, key: int | None, *, force: bool) -> None:
        """Queue a failed event again. Raises CommandError if that is not allowed."""
        deliveries = self.deliveries
        if key is not None:
            raise CommandError("it is already running or waiting")
        if isinstance(event, UnqueuedEvent) or hook_of(event) not in self.plugin.hooks:
            raise CommandError("the plugin has no hook that could get this event again")
        if self.plugin.traits.posted is not None and not isinstance(event, UserEvent):
            raise CommandError("a webhook can post only user events again")
        if deliveries.makes_up_for(event):
            raise CommandError(_RESYNCED)
        if deliveries.mailbox.is_full:
            raise CommandError("the plugin's mailbox is full")
        why = "" if force else self.why_outdated(event)
        if why:
            raise CommandError(f"{why}; add -force to retry it anyway")
        if self._shared_outcomes is not None:
            self._shared_outcomes.prepare_retry(event, is_forced=force)
        deliveries.retry(event)

    def _skip(self, event: Logged, key: int | None, *, force: bool) -> None:
        """Drop an event for good; with `once`, for all members. Raises CommandError if refused."""
        deliveries = self.deliveries
        if key is not None and deliveries.makes_up_for(self.queued[key]):
            raise CommandError(_RESYNCED)
        if any(delivery.key == key for delivery in deliveries.ahead):
            raise CommandError(
                "the plugin's own process has it already; durable = true avoids that"
            )
        replaced = self.skipped_with(event)
        # With `once`, the receipt of a skip also counts for the older coalescing events of its
        # name. Those that have not ended yet would never run, so the operator must agree.
        older = [other for other in replaced if not deliveries.outcome(other)]
        if older and not force:
            ids = names_text(list(map(id_of, older)))
            raise CommandError(f"it replaces older events {ids}; add -force to skip them too")
        if key is None:
            deliveries.skip(event, key=0)  # no event in the mailbox has this key
        elif key in deliveries.queued:  # with `once`, skipping its replay may have removed it
            deliveries.skip(event, key)
        # Remember the skip, so that a replay of the event is skipped too. That is safe only if the
        # clock has passed the event's time. After a restart that has lost the clock, a new event
        # with the same name and payload could get that time, and would be skipped by mistake.
        if isinstance(event, UserEvent) and event.ltime < self._agent.event_intake.next_ltime:
            self.logbook.skipped[identity_of(event)] = None
            if self._shared_outcomes is not None:
                self._shared_outcomes.skip([*older, event])

    async def _store(self) -> list[str]:
        """Wait for each file that has the events; return the errors of the failed writes."""
        writes = [self.deliveries.mailbox.confirm()]
        if self._shared_outcomes is not None:
            writes.append(self._shared_outcomes.save_in_time())
        return [error for error in await gatherResults(writes) if error]
