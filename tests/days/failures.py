"""Works out from the record alone which failed events nothing has replaced.

The record cannot decide every case. A hook that a kill follows closely has done its work, but its
daemon may not have stored that. Such an event is *doubtful*: serfd may warn of it or not.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from enum import IntEnum
from math import inf

from tests.days.handlers import LAG
from tests.days.plan import CUTS, HOOK_TABLES, STOPS, Event

GRACEFUL_LAG = 0.5
"""The seconds in which a daemon that is not killed learns that a run has ended."""


class Answer(IntEnum):
    """Of several answers, `min` is their "and", and `max` their "or"."""

    NO = 0
    DOUBTFUL = 1
    YES = 2

    @property
    def opposite(self):
        return Answer(Answer.YES - self)


@dataclass
class Expected:
    """The events that one warning is about."""

    certain: list[Event] = field(default_factory=list)
    possible: list[Event] = field(default_factory=list)
    """The certain and the doubtful ones."""


def expected_failures(record):
    """Return what each warning must be about, by its host, table and subject."""
    expected = defaultdict(Expected)
    for host, table in record.places():
        place = _Place(record, host, table)
        for event in record.events:
            is_open = place.is_open_failure(event)
            key = (host, table, subject_of(table, event))
            if is_open is not Answer.NO:
                expected[key].possible.append(event)
            if is_open is Answer.YES:
                expected[key].certain.append(event)
    return dict(expected)


def subject_of(table, event):
    """The hooks take events of any name, whereas scripts and the webhook name theirs."""
    return "user" if table in HOOK_TABLES else f"user:{event.name}"


class _Place:
    def __init__(self, record, host, table):
        self._record = record
        self._host = host
        self._table = table

    def is_open_failure(self, event):
        if self._host not in event.chosen or not event.parts(self._table):
            return Answer.NO
        if self._record.steps_for("skip", self._host, self._table, event.number):
            return Answer.NO
        return min(self._has_failed(event), self._is_replaced(event).opposite)

    def _runs(self, event):
        return self._record.runs_of(self._host, self._table, event.number)

    def _has_failed(self, event):
        record = self._record
        if record.has_succeeded(self._host, self._table, event):
            return self._has_succeeded(event).opposite
        own_runs = [run for run in self._runs(event) if run.host == self._host]
        if any(not run.is_ok and run.act != "later" for run in own_runs):
            return Answer.YES
        if self._host not in event.owed:
            return Answer.NO
        # The event has not run here. With `once`, this member may have left it to another. For a
        # hook, it is a warning if serfd had begun the call, and otherwise only a note.
        if record.has_once(self._table):
            return Answer.DOUBTFUL
        if self._table not in HOOK_TABLES:
            return Answer.YES
        is_killed = record.has_step(["kill"], [self._host], since=record.sent_at[event.number])
        return Answer.DOUBTFUL if is_killed else Answer.NO

    def _has_succeeded(self, event):
        """Whether the event has succeeded, and serfd must know that."""
        record = self._record
        if not record.has_succeeded(self._host, self._table, event):
            return Answer.NO
        last_run = self._runs(event)[-1]
        # If serfd ends before a run that was skipped, the skip is its result.
        is_skipped = record.steps_for("skip", self._host, self._table, event.number)
        run_time = {"since": last_run.began, "until": last_run.ended + LAG}
        if is_skipped and record.has_step(STOPS, [last_run.host], **run_time):
            return Answer.DOUBTFUL
        # A script outlives its daemon, and the next one learns its status.
        if self._table not in (*HOOK_TABLES, "my_post") and last_run.is_ok:
            return Answer.YES
        if "durable" in record.tables[self._table]:  # it repeats a call that was cut off
            return Answer.YES
        runner = [last_run.host]
        # Only a post goes on to its end after serfd has cancelled it.
        cuts = CUTS if self._table == "my_post" else []
        began, ended = last_run.began, last_run.ended
        is_killed = record.has_step(["kill"], runner, since=began, until=ended + LAG)
        is_cut = record.has_step(cuts, runner, since=began, until=ended + GRACEFUL_LAG)
        return Answer.DOUBTFUL if is_killed or is_cut else Answer.YES

    def _is_replaced(self, event):
        answers = [Answer.NO]
        for other in self._record.events:
            if other.name == event.name and other is not event:
                replaces = min(self._has_succeeded(other), self._is_newer(other, than=event))
                # With `once`, a member need not hear of an event that is not meant for it.
                is_heard = Answer.YES if self._host in other.owed else Answer.DOUBTFUL
                answers.append(min(replaces, is_heard))
        return max(answers)

    def _is_newer(self, event, *, than):
        """The events of different senders have no order, unless they arrive as they were sent."""
        is_sent_later = event.number > than.number
        has_run_later = self._first_run_at(event) > self._first_run_at(than)
        if event.sender != than.sender and is_sent_later != has_run_later:
            return Answer.DOUBTFUL
        return Answer.YES if is_sent_later else Answer.NO

    def _first_run_at(self, event):
        return min((run.began for run in self._runs(event)), default=inf)
