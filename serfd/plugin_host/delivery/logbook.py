"""`Logbook`: what has become of one plugin's events. It has no I/O, and outlasts reloads.

The hook fails for the deploy v1, so `Deliveries` calls `call_failed`, and then `give_up`. The
event is now in `failed`, the plugin's dead-letter queue. It stays there until a further call
succeeds or an operator skips it; then `end` moves it to `ended`.
"""

import json
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from math import inf

import msgspec

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import NO_RUNS, Runs
from serfd.agent.mailbox import MAILBOX_SIZE, Lost, Pending
from serfd.base.bounded import BoundedMap
from serfd.base.text import cut, escape_line
from serfd.events import MemberEvent, ServiceEvent, UserEvent
from serfd.plugin_host.delivery.logbook_entries import (
    NO_FAILED_CALLS,
    Cause,
    EndedEvent,
    Ending,
    FailedCalls,
    FailedEvent,
    Failure,
    Logged,
    MailboxArrival,
    SilentExit,
    UnqueuedEvent,
    arrival_time,
)
from serfd.plugin_host.delivery.outcome_notes import OutcomeNotes
from serfd.plugin_host.delivery.script_runs import ScriptRun

ENDED_MAX = 10
"""A logbook has this many events that were handled or skipped, and as many `silent_exits`."""
FAILED_MAX = 256
"""A logbook has this many failed events, and forgets the oldest first."""
FAILED_SIZE_MAX = 1 << 20
"""Bytes that a logbook's failed events may take as JSON, unless there is only one."""
ERROR_MAX = 4096
"""The most characters of a failed event's error."""
SUPERSEDED = "a newer event of its name has been handled"
TOO_OLD = "it is too old"


class Logbook:
    """Times are in seconds since 1970. A `key` is an event's key in the mailbox, or 0 for none."""

    def __init__(self, date: Callable[[], float], seconds: Callable[[], float]) -> None:
        """`seconds` is the monotonic clock of `outcomes`."""
        self._date = date
        self.is_fire_and_forget = False
        """Whether the plugin's hooks succeed whatever becomes of their events, as when they only
        queue posts. Then failures are still listed, but `ended` gets no entries."""
        self.failed: dict[Hashable, FailedEvent] = {}
        """By `identity_of`, the oldest first. An event is here while it is being retried too."""
        self.forgotten = 0
        """The number of failed events that have made room for newer ones."""
        self.changed: Callable[[], None] = lambda: None
        """Is called when the failed events have changed."""
        self.lost = 0
        """The number of events that have vanished without an entry, since the last reload."""
        self.ended: deque[tuple[Logged, Ending, float, FailedCalls]] = deque(maxlen=ENDED_MAX)
        """The latest events that need no further call, each as the fields of an `EndedEvent`.
        Building that record would add a twentieth to the CPU time of every event."""
        self.silent_exits: deque[SilentExit] = deque(maxlen=ENDED_MAX)
        """The latest runs of scripts that have exited with 1 without any output.
        A filter such as grep does so all day, and must not push the real failures out."""
        self.arrivals: deque[MailboxArrival] = deque(maxlen=MAILBOX_SIZE)
        """The first event of each second, from which `arrival_time` tells the age of any."""
        self.mailbox_opened_at = date()
        """The events that `arrivals` lacks have waited at least since this time."""
        self.handled_at: Callable[[UserEvent], float] = lambda event: inf
        """Returns when a handled event's call was made; infinity stands for just now."""
        self.skipped: BoundedMap[Hashable, None] = BoundedMap(FAILED_MAX)
        """The identities of the latest skipped user events, which a replay may bring again."""
        # What has become of each event here, for the members that ask about it.
        self.outcomes = OutcomeNotes(seconds)
        self.runs: list[ScriptRun] = []
        """The scripts that are running, and perhaps some that have ended since the last began."""
        self.exits: BoundedMap[str, int] = BoundedMap(FAILED_MAX)
        """The exit statuses of the latest scripts, by their tokens."""
        self._failed_calls_by_key: dict[int, FailedCalls] = {}
        """It has the last event whose hook has failed, and the open ones with a failed run."""
        self.supersedable_names: set[str] = set()
        """The names of the failed user events that are not superseded."""
        self._arrived_again: set[Hashable] = set()
        """The failed events that have come from the network again, and wait for their call."""
        self._ended_without_handler: deque[Logged] = deque(maxlen=ENDED_MAX)
        """They make room in `ended` first."""

    def mailbox_replaced(self) -> None:
        """Forget what is known by key, because a new mailbox counts its keys anew."""
        self.arrivals.clear()
        self.mailbox_opened_at = self._date()
        self._failed_calls_by_key.clear()

    def arrived(self, key: int) -> None:
        """Note that the mailbox is about to give this key to an event."""
        now = self._date()
        # One entry a second is enough. A clock that was set back begins a new entry too.
        if not self.arrivals or not 0 <= now - self.arrivals[-1].time < 1:
            self.arrivals.append(MailboxArrival(key, now))

    def admits(self, event: Pending) -> bool:
        """Note an event from the network; return False if it is the replay of a skipped one.

        If it equals a failed event, that moves to the end of `failed`, and a further failure does
        not count as superseded. It may really be new, because Lamport times begin anew when all
        members restart; or it follows the replay of older events.
        """
        identity = identity_of(event)
        if identity in self.failed:
            self.failed[identity] = self.failed.pop(identity)
            self._arrived_again.add(identity)
        return identity not in self.skipped

    def running(self) -> list[ScriptRun]:
        """Return the scripts that have not ended."""
        return [run for run in self.runs if run.find_pid() is not None]

    def ended_events(self) -> list[EndedEvent]:
        """Return the latest events that need no further call, the oldest first."""
        return list(map(EndedEvent._make, self.ended))

    def failure_of(self, event: Logged) -> Failure | None:
        """Return the entry of an event that is listed as failed."""
        if not self.failed:  # the usual case, which needs no identity
            return None
        failed = self.failed.get(identity_of(event))
        return None if failed is None else failed.failure

    def failed_calls(self, event: Logged, key: int) -> FailedCalls:
        """Return how many of this member's calls have failed for an event, and the last error."""
        if calls := self._failed_calls_by_key.get(key):
            return calls
        # A retry of a listed event goes on from that event's count.
        earlier = self.failure_of(event)
        if earlier is None:
            return NO_FAILED_CALLS
        return FailedCalls(earlier.attempts, earlier.error)

    def call_failed(self, event: Pending, key: int, error: str) -> None:
        """Count a failed call, which may yet be repeated."""
        attempts = self.failed_calls(event, key).attempts + 1
        self._failed_calls_by_key = {key: FailedCalls(attempts, error)}
        # A restart forgets what `admits` has noted. A stored event is a replay, and not an
        # operator's retry, if an older one has been handled before it.
        is_stored = arrival_time(self.arrivals, key) is None
        follows_older = (is_newer(event, than=handled) for handled in self._handled())
        if is_stored and self.failure_of(event) and any(follows_older):
            self._arrived_again.add(identity_of(event))

    def run_failed(self, key: int, attempts: int, error: str) -> None:
        """Note the failed runs of an event that stays open."""
        self._failed_calls_by_key[key] = FailedCalls(attempts, error)

    def runs_failed(self, event: Pending, key: int, for_retry: Runs, *, is_silent: bool) -> None:
        """List an open event that has ended with a failed run."""
        calls = self.failed_calls(event, key)
        self._failed_calls_by_key.pop(key, None)
        failure = self._new_failure(event, *calls)
        failure.runs = dict(for_retry)
        failure.is_silent = is_silent
        self.add(event, failure)

    def amend_error(self, event: Pending, key: int, error: str) -> None:
        """Replace the error of an event's last call, because a script has outlasted that call."""
        if calls := self._failed_calls_by_key.get(key):
            self.run_failed(key, calls.attempts, error)
        if failure := self.failure_of(event):
            failure.error = cut(escape_line(error), ERROR_MAX)
            self.changed()

    def skipped_in_call(self, event: Pending, key: int) -> None:
        """Take an event off the failed ones now, although `end` follows only after its call."""
        self._failed_calls_by_key[key] = self.failed_calls(event, key)
        self._unlist(event)

    def end(self, event: Logged, ending: Ending, key: int = 0) -> None:
        """Note that an event needs no further call."""
        # Success is not noted here, because "handled" may only mean that there was nothing to do.
        if ending != "handled":
            self.outcomes.note(event, OutcomeState(ending))
        if self.supersedable_names and ending == "handled":
            self._supersede(event)
        if self.is_fire_and_forget:
            self._passed_on(event, is_handled=ending == "handled")
            return
        calls = NO_FAILED_CALLS
        if self.failed or key in self._failed_calls_by_key:
            calls = self.failed_calls(event, key)
            # A new mailbox may give the key to another event.
            self._failed_calls_by_key.pop(key, None)
            self._unlist(event)
        self._list_ended(event, ending, calls)

    def had_no_handler(self, event: Logged, key: int) -> None:
        """Note that the plugin has done nothing for an event, which so makes up for no failure."""
        calls = self._failed_calls_by_key.pop(key, NO_FAILED_CALLS)
        if self.is_fire_and_forget:
            self._passed_on(event, is_handled=True)
        elif not self.failure_of(event):
            self._list_ended(event, "handled", calls)
            self._ended_without_handler.append(event)

    def give_up(self, event: Logged, attempts: int, error: str, outdated: str = "") -> None:
        """List a failed event. An operator sees it as failed once it has left the mailbox."""
        self.add(event, self._new_failure(event, attempts, error, outdated))

    def interrupted(
        self, event: Logged, why: str, outdated: str = "", runs: Runs = NO_RUNS
    ) -> None:
        """List an event whose call was cut off. An earlier entry keeps its error."""
        failure = self._unfinished_failure(event, 1, why, "interrupted")
        failure.outdated = failure.outdated or outdated
        failure.runs = dict(runs) or failure.runs
        self.add(event, failure)

    def not_run(self, event: Logged, why: str) -> None:
        """List an event that is too old to run by itself. An earlier entry keeps its error."""
        failure = self._unfinished_failure(event, 0, why, "not run")
        failure.outdated = failure.outdated or TOO_OLD
        self.add(event, failure)

    def withdraw(self, event: Logged) -> None:
        """Take back `not_run` for an event, because it has turned out to have no handler."""
        failure = self.failure_of(event)
        if failure is not None and failure.cause == "not run":
            self.outcomes.forget(event)
            self._unlist(event)

    def may_change(self, event: Logged) -> bool:
        """Return whether an operator may retry or skip a failed event.

        A fire-and-forget plugin repeats its own failures, so only its unfinished events count.
        """
        failure = self.failure_of(event)
        return failure is not None and (not self.is_fire_and_forget or failure.cause != "failed")

    def add(self, event: Logged, failure: Failure) -> None:
        """List a failed event. One that is listed already keeps its place."""
        self.failed[identity_of(event)] = FailedEvent(event, failure)
        self._forget_excess_failures()
        self._failures_changed()

    def failed_user_events(self, *, before: UserEvent | None = None) -> Iterator[UserEvent]:
        """Yield the failed user events, the oldest first, but none from `before` on."""
        last_identity = None if before is None else identity_of(before)
        for identity, (event, _) in self.failed.items():
            if identity == last_identity:
                return
            if isinstance(event, UserEvent):
                yield event

    def outdate(self, events: Iterable[UserEvent], why: str) -> None:
        """Mark failed events as outdated, so that a retry needs `-force`.

        An event keeps its first reason, unless `why` is `SUPERSEDED`.
        """
        has_changed = False
        for event in events:
            failure = self.failure_of(event)
            if failure is None or failure.outdated == SUPERSEDED:
                continue
            if not failure.outdated or why == SUPERSEDED:
                failure.outdated = why
                has_changed = True
        if has_changed:
            self._failures_changed()

    def _unfinished_failure(self, event: Logged, attempts: int, why: str, cause: Cause) -> Failure:
        """Note the outcome of an event without a whole call; return its entry, or a new one."""
        self.outcomes.note(event, OutcomeState.FAILED, why)
        failure = self.failure_of(event)
        if failure is None:
            failure = self._new_failure(event, attempts, why)
            failure.cause = cause
        return failure

    def _new_failure(self, event: Logged, attempts: int, error: str, outdated: str = "") -> Failure:
        earlier = self.failure_of(event)
        is_afresh = identity_of(event) in self._arrived_again
        self._arrived_again.discard(identity_of(event))
        if earlier and not (is_afresh and earlier.outdated == SUPERSEDED):
            outdated = outdated or earlier.outdated
        elif any(is_newer(other, than=event) for other in self._handled()):
            outdated = SUPERSEDED  # it has arrived late, as after a partition
        text = json.dumps(msgspec.to_builtins(event, enc_hook=dict))
        return Failure(text, self._date(), attempts, cut(escape_line(error), ERROR_MAX), outdated)

    def _passed_on(self, event: Logged, *, is_handled: bool) -> None:
        """For a fire-and-forget plugin, end the entries of the events that it had not finished."""
        if not self.failed:
            return
        if self.may_change(event):
            self._unlist(event)
        elif is_handled and isinstance(event, UserEvent) and not self.failure_of(event):
            unfinished = filter(self.may_change, self.failed_user_events())
            self.outdate([old for old in unfinished if old.name == event.name], SUPERSEDED)

    def _list_ended(self, event: Logged, ending: Ending, calls: FailedCalls) -> None:
        if self._ended_without_handler and len(self.ended) == ENDED_MAX:
            oldest = self._ended_without_handler.popleft()
            self.ended.remove(next(ended for ended in self.ended_events() if ended.event is oldest))
        self.ended.append((event, ending, self._date(), calls))

    def _handled(self) -> Iterator[Logged]:
        """Yield the latest events that a handler has really handled."""
        for ended in self.ended_events():
            if ended.ending == "handled" and ended.event not in self._ended_without_handler:
                yield ended.event

    def _forget_excess_failures(self) -> None:
        """Forget the oldest failed events until the limits hold. The newest one always stays."""
        # A filter such as grep fails all day, and must not push the real failures out.
        listed = self.failed
        silent = [identity for identity, failed in listed.items() if failed.failure.is_silent]
        for identity in silent[:-ENDED_MAX]:
            del listed[identity]
        size = sum(len(failed.failure.event) for failed in listed.values())
        while len(listed) > FAILED_MAX or (size > FAILED_SIZE_MAX and len(listed) > 1):
            oldest = listed.pop(next(iter(listed)))
            size -= len(oldest.failure.event)
            self.forgotten += 1

    def _supersede(self, handled: Logged) -> None:
        """Mark the failed events that a handled user event makes up for as `SUPERSEDED`."""
        if isinstance(handled, UserEvent) and handled.name in self.supersedable_names:
            earlier = self.failed_user_events(before=handled)
            self.outdate((old for old in earlier if self._makes_up(handled, old)), SUPERSEDED)

    def _makes_up(self, handled: UserEvent, failed: UserEvent) -> bool:
        """Return whether a success supersedes an event that has failed before it was known here."""
        failure = self.failure_of(failed)
        if failure is None or failed.name != handled.name:
            return False
        # A replay has brought both. A restart before the failed one's call would keep the mark.
        if identity_of(failed) in self._arrived_again and is_newer(failed, than=handled):
            return False
        # If nothing has marked the failure as outdated, the event that arrived later is the newer
        # one. Lamport times are not compared, because they begin anew when all members restart.
        if not failure.outdated:
            return True
        # After a restart, a replay may bring an older event that another member handled long ago.
        is_later = is_newer(handled, than=failed) or self.handled_at(handled) > failure.time
        return is_later and not self.is_fire_and_forget

    def _unlist(self, event: Logged) -> None:
        if self.failed.pop(identity_of(event), None):
            self._failures_changed()

    def _failures_changed(self) -> None:
        self._arrived_again &= self.failed.keys()
        self.supersedable_names = {
            event.name
            for event, failure in self.failed.values()
            if isinstance(event, UserEvent) and failure.outdated != SUPERSEDED
        }
        self.changed()


def is_newer(event: Logged, *, than: Logged) -> bool:
    """Return whether, of two user events of one name, the first has the later Lamport time."""
    if isinstance(event, UserEvent) and isinstance(than, UserEvent):
        return event.name == than.name and event.ltime > than.ltime
    return False


def identity_of(event: Logged) -> Hashable:
    """Return what identifies an event. It leaves out what a replay or a journal does not keep."""
    match event:
        case UserEvent():
            return event.ltime, event.wire_name, event.payload
        case MemberEvent(members=members):
            states = (
                (member.name, member.address, member.since, *sorted(member.tags.items()))
                for member in members
            )
            return event.name, *states
        case ServiceEvent():
            return tuple((change.time, change.instance.key) for change in event.changes)
        case Lost() | UnqueuedEvent():
            return event


def id_of(event: Logged) -> str:
    """Return the id by which an operator names an event."""
    from hashlib import sha256  # which loads OpenSSL

    return sha256(ascii(identity_of(event)).encode()).hexdigest()[:10]
