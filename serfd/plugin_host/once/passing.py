"""`Passing`: finds the user events that later ones have passed while a member was away.

n1 is killed while `stop-db` waits there. The event fails on n2, which gives it up and runs
`start-db`. When n1 is back, n2 tells it so, and n1 lists `stop-db` instead of running it last.

A member that stays up is never told that, not even after a partition: it owes its call.
"""

from dataclasses import dataclass
from functools import partial
from itertools import chain
from math import inf
from typing import NamedTuple

from serfd.agent.agent import Agent
from serfd.agent.mailbox import MAILBOX_SIZE
from serfd.base.bounded import BoundedMap
from serfd.events import UserEvent
from serfd.plugin_host.delivery.row import HANDLED, PastEvent, Row
from serfd.plugin_host.delivery.table import Table
from serfd.plugin_host.once import turns
from serfd.plugin_host.once.change_history import digest_of
from serfd.plugin_host.once.ledger import Ledger
from serfd.plugin_host.once.messages import ItemQuestion, Passed
from serfd.plugin_host.once.poller import Poller
from serfd.protocol.serf.recent_ring import RING_SIZE
from serfd.protocol.serf.user_events import event_digest

REPLAY_TIME = 5.0
"""Seconds after a member has met the cluster, in which the events that it has missed arrive."""
AGE_MIN = 0.001
"""An `age` of 0 would say that the event has not waited for the asker."""


class _Call(NamedTuple):
    ltime: int
    date: float


@dataclass(eq=False, repr=False)
class Passing:
    """Finds the events that later ones have passed while a member was away.

    Dates are in seconds since 1970, and all from this member's clock.
    """

    _agent: Agent
    _table: Table
    _ledger: Ledger
    _poller: Poller

    def __post_init__(self) -> None:
        self._started_on = self._table.date()
        self._calls: BoundedMap[bytes, _Call] = BoundedMap(MAILBOX_SIZE)
        """By digest, when this daemon's hook has last ended a call for a user event."""

    def record_call(self, event: UserEvent) -> None:
        """Note that this member's hook has been called for an event."""
        self._calls.renew(digest_of(event), _Call(event.ltime, self._table.date()))

    def age_of(self, row: Row) -> float:
        """Return the seconds for which an event has waited for this member's return, or else 0."""
        event = row.event
        if not isinstance(event, UserEvent) or digest_of(event) in self._calls:
            return 0.0
        if self._table.may_be_retried(event):
            return 0.0
        missed_until = self._ledger.history.met_at + REPLAY_TIME
        is_restored = row.opening.is_restored
        if not is_restored and self._agent.event_intake.delivered_at(event) > missed_until:
            return 0.0
        return max(AGE_MIN, self._table.date() - (row.opening.queued_at or self._started_on))

    def judge(self, asked: ItemQuestion) -> Passed:
        """Return what this member knows of the events that have passed a claimed one."""
        if asked.ltime is None or not asked.age:
            return Passed.NO
        event = turns.find(asked, self._table.failed_user_events())
        if event is None:
            return Passed.UNSEEN if self._has_passed_unseen(asked) else Passed.NO
        failure = self._table.row_of_failed(event)
        assert failure is not None
        if failure.key:  # this member is to try it again
            return Passed.NO
        # If the Lamport times have begun anew, the asker may have a new event with the same digest.
        # A kill can also make the snapshot forget an event, but then it has failed here since, or
        # this daemon has had it from its mailbox.
        # A date in the future proves nothing: the host has booted with a clock that is behind.
        date = self._table.date()
        has_failed_since = date - asked.age <= failure.ended_at <= date
        is_known = asked.digest in self._calls or self._agent.event_intake.is_past(
            event_digest(event)
        )
        if not (has_failed_since or is_known):
            return Passed.NO
        if not self._has_gone_on(event.ltime, failure):
            return Passed.NO
        return Passed.TRIED if failure.attempts else Passed.LISTED

    def _has_gone_on(self, ltime: int, failure: Row) -> bool:
        """Whether a later event has had a call since a failure. The rows outlast a restart."""
        since = failure.ended_at
        rows = chain(self._table.ended, self._table.failed.values())
        later = (row for row in rows if _ltime_of(row) > ltime and row.ended_at >= since)
        called = (row.event for row in later if row.attempts or row.state in HANDLED)
        arrived_at = failure.arrived_at or since  # a stored failure has no date of arrival
        has_run_earlier = partial(self._poller.has_run_across_partition, before=arrived_at)
        if not all(map(has_run_earlier, called)):
            return True
        return self._has_called(from_ltime=ltime + 1, since=since)

    def _has_passed_unseen(self, asked: ItemQuestion) -> bool:
        """Whether an event has never arrived here, and this member has since begun a later one.

        The sender of that one has not seen the event either, and may have used the same time.
        A member that was not chosen for an event, or has no script for it, has seen it.
        """
        assert asked.ltime is not None
        intake = self._agent.event_intake
        accepted_on = self._table.date() - asked.age
        may_have_forgotten = (
            accepted_on < self._started_on or asked.ltime < intake.next_ltime - RING_SIZE
        )
        if may_have_forgotten or not self._has_called(from_ltime=asked.ltime, since=accepted_on):
            return False
        return turns.find(asked, intake.recent()) is None

    def _has_called(self, *, from_ltime: int, since: float) -> bool:
        return any(call.ltime >= from_ltime and call.date >= since for call in self._calls.values())


def rules_out(passed: Passed, row: Row, *, is_durable: bool) -> bool:
    """Return whether a member lists an event instead of running it late."""
    if is_durable:  # which promises a call
        return passed is Passed.TRIED
    if passed is Passed.UNSEEN:
        # Gossip may yet bring that member an event that is not from the disk. Nor can it tell
        # whether an event would have chosen it.
        is_for_all = isinstance(row.event, UserEvent) and not row.event.envelope
        return row.opening.is_restored and is_for_all
    return passed is not Passed.NO


def _ltime_of(row: Row) -> float:
    return row.event.ltime if isinstance(row.event, UserEvent | PastEvent) else -inf
