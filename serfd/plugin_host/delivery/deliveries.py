"""`Deliveries`: gives one plugin its events, one at a time.

A plugin gets the same event more than once only in these cases:

- Its hook has failed, raised `RetryLater` or crashed the plugin's process, and `FailurePolicy` says
  that the event is repeated: see `_failed`.
- It `repeats_cut_off`, and its hook was cancelled by a reload or a stop: see `give_up`.
- Its hook has only queued scripts, whose records then say what is left: see `keep_open`.
- The plugin is durable, and the daemon ended before the event had left the journal.
- An operator asks for it: see `retry`.

This is the whole path for a plugin without options. Some options have a subclass in a folder beside
this one, which `plugin_host/delivery_options.py` chooses: `once` lets only one member handle each
event, and `resync_members` makes up for missed member events. The methods here that return a
constant or do nothing are for those subclasses to override.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import Runs
from serfd.agent.mailbox import Delivery, Lost, Mailbox, Pending
from serfd.events import MemberEvent, ServiceEvent, Trust, UserEvent
from serfd.plugin_host.delivery.failure_policy import CRASHES_MAX, FailurePolicy
from serfd.plugin_host.delivery.hold_up import HoldUp
from serfd.plugin_host.delivery.keeping import (
    has_stand_ins,
    keeping_of,
    lets_changes_pass,
    repeats_cut_off,
)
from serfd.plugin_host.delivery.log_readers import is_read
from serfd.plugin_host.delivery.logbook import FAILED_MAX, Logbook, identity_of
from serfd.plugin_host.delivery.logbook_entries import Ending, Logged, arrival_time
from serfd.plugin_host.delivery.plugin_state import DELIVERING, RUNNING, PluginState
from serfd.plugin_host.delivery.script_runs import Attempt
from serfd.plugin_host.delivery.set_aside import set_aside
from serfd.plugin_host.hook_caller import HookCaller
from serfd.plugin_host.hook_calls import (
    DONE,
    IGNORED,
    SLICE,
    HookCall,
    HookResult,
    Outcome,
    Tally,
    call_for,
    hook_of,
)
from serfd.plugin_host.loading.building import LoadedPlugin
from serfd.system.timer import Timer

if TYPE_CHECKING:  # imported only by a daemon that has such plugins
    from serfd.plugin_host.child.caller import ChildCaller

AHEAD_MAX = 63
"""The most events that are sent to a plugin's own process while it still handles an earlier one.
That saves a round trip for each."""

log = logging.getLogger("serfd.hooks.runner")
_calls_log = logging.getLogger("serfd.hooks_called")
"""No child of `serfd.hooks`, whose DEBUG lines the testing kit collects for tests to compare.
`serfctl plugin try` shows it, as it shows every logger whose name begins so."""


class DeliveryParts(NamedTuple):
    """What a plugin's runner gives to the plugin's `Deliveries`."""

    plugin: LoadedPlugin
    mailbox: Mailbox
    logbook: Logbook
    caller: "HookCaller | ChildCaller"
    policy: FailurePolicy
    tally: Tally
    clock: IReactorTime
    state: Callable[[], PluginState]
    """Returns the plugin's state."""
    changed: Callable[[], None]
    """Is called when the plugin may have become idle."""


class Deliveries:
    """Takes a plugin's events to its hooks, and puts back or counts those that fail."""

    def __init__(self, parts: DeliveryParts) -> None:
        self._plugin = plugin = parts.plugin
        self.mailbox = parts.mailbox
        self.logbook = parts.logbook
        self._caller = parts.caller
        self._policy = parts.policy
        self._tally = parts.tally
        self._changed = parts.changed
        self._clock = clock = parts.clock
        self.hook_timeout = plugin.agent.hook_timeout
        self._state = parts.state
        self._timer = Timer(clock, self._work)
        """Set while the next delivery is due, or waits for a backoff."""
        self.hold_up = HoldUp(plugin.name, clock)
        self._next_step: Callable[[], None] | None = None
        """The step that comes before the next event; see `run_before_next_event`."""
        self._handling: Delivery | MemberEvent | Callable[[], None] | None = None
        """What the next event waits for: an event from the mailbox, one that a subclass has made
        up, or such a step."""
        self.ahead: deque[Delivery] = deque()
        """The events that were sent to the plugin's own process in advance, to be handled next."""
        self.open: dict[int, Delivery] = {}
        """The events whose hook has queued scripts. They stay in the journal until `finish`."""
        self._last_opened: Delivery | None = None
        self._left_open: set[int] = set()
        """The open events for which this instance of the plugin starts no further script."""
        self.awaits_scripts = False
        """Whether a stop waits for the open events, as it does for a hook."""
        self.skipped: Callable[[Logged], None] = lambda _: None
        """Is called with each event that an operator skips."""
        self._begun_of_last_batch = 0
        """The next batch of events that is sent ahead has about twice this size."""
        self._has_overflowed = False
        """Whether the mailbox has dropped an event since it was last empty."""
        self.has_given_up = False
        """Whether a stopping plugin's time for its waiting events is up, so it gets no more."""
        self._call_began_at = 0.0
        self._call_took = 0.0
        """Seconds of the last call for an event that did not return at once."""
        self._is_call_log_read = False
        self._tracks_own_work = self.reports_outcomes = plugin.traits.tracks_own_work
        """Whether the plugin says itself what it has done, so its hook's return means nothing."""
        self.logbook.outcomes.has_declined = False
        self._keeping = keeping_of(plugin)
        self._overtaken_key = 0
        """The key of the last postponed user event, if changes need not wait for it."""
        self._filters = {"*"} if self._keeping.posted is None else set(self._keeping.posted)
        """The events on which the plugin acts; see `note_filters`."""
        self._listed_as_missed = (
            deque[UserEvent](maxlen=FAILED_MAX) if self._tracks_own_work else None
        )
        """The events that were listed as missed before the plugin has named its filters."""
        self._lost_before_filters = 0
        self.attempt: Attempt | None = None
        """The last call for which the plugin has begun to run scripts; `ScriptLink` sets it."""

    @property
    def is_due(self) -> bool:
        """Whether a delivery is about to begin; a postponed event does not count."""
        is_next = self._timer.is_set or self.mailbox.awaits_permit
        return is_next and self._state() in DELIVERING and not self._is_postponed

    @property
    def _is_postponed(self) -> bool:
        return self._policy.postponed_until > self._clock.seconds()

    @property
    def waited_for_turn(self) -> float | None:
        """Seconds for which the oldest event has waited for other members; None if it does not."""
        return None

    @property
    def under_way(self) -> Delivery | None:
        """The event from the mailbox that the plugin is handling, if there is one."""
        return self._handling if isinstance(self._handling, Delivery) else None

    @property
    def is_drained(self) -> bool:
        """Whether no event or step waits, and that is not because `give_up` has dropped them."""
        if self.awaits_scripts and self.open.keys() - self._left_open:
            return False
        return not self.mailbox and self._next_step is None and not self.has_given_up

    @property
    def errors(self) -> list[str]:
        """The last error of each hook that keeps failing."""
        return list(self._policy.hook_errors.values())

    def plugin_started(self) -> None:
        """Note that an instance of the plugin has started."""

    def plugin_stopped(self) -> None:
        """Note that the plugin has stopped for good."""
        self.hold_up.cancel()
        if self.open:
            self._put_open_back()
            if not self.mailbox.is_stored:
                self._drop_waiting()
        # The plugin's own process ends too, so nobody will report how its running posts end.
        if self._plugin.child is not None:
            self.logbook.outcomes.lose_runs()

    def keep_open(self, delivery: Delivery) -> None:
        """Let the event under way outlast its hook, while the next events are delivered."""
        self.open[delivery.key] = self._last_opened = delivery

    def finish(
        self,
        key: int,
        state: OutcomeState,
        detail: str,
        for_retry: Runs,
        *,
        is_silent: bool,
        is_lost: bool,
    ) -> None:
        """End an open event, because all its runs are over."""
        delivery = self.open.pop(key, None)
        if delivery is None:  # it was skipped, or waits for the plugin's next instance
            return
        event = delivery.pending
        self.logbook.outcomes.note(event, state, detail)
        if state is OutcomeState.FAILED:
            self.logbook.runs_failed(event, key, for_retry, is_silent=is_silent)
            if is_lost:
                self._policy.last_failed_hook = hook_of(event)
                self._drop(event, has_crashed=False)
        else:
            self.logbook.end(event, "handled", key)
            self._policy.losses.pop(hook_of(event), None)
        delivery.done()
        self._changed()

    def abandon(self, key: int) -> bool:
        """Leave an open event to the next instance; if it was skipped, end it and return True."""
        delivery = self.open.get(key)
        if delivery is None:
            return False
        if delivery.is_skipped:
            del self.open[key]
            self.logbook.end(delivery.pending, "skipped", key)
        else:
            self._left_open.add(key)
        self._changed()
        return delivery.is_skipped

    def _put_open_back(self) -> None:
        """Let the open events wait for the plugin's next instance, which reads their records."""
        self._left_open.clear()
        while self.open:
            _, delivery = self.open.popitem()
            delivery.put_back()

    def note_filters(self, filters: Sequence[str]) -> None:
        """Note the events for which the plugin has scripts. Its hooks still get all events.

        The filters are those of `event_handlers`. "?" says that scripts may appear at any time.
        """
        self._filters = set(filters)
        listed, self._listed_as_missed = self._listed_as_missed, None
        for event in listed or ():
            if not self.has_filter_for(event):
                self.logbook.withdraw(event)
        if listed is not None and self._lost_before_filters:
            self.put_lost(self._lost_before_filters)

    def note_refusal(self, event: UserEvent, *, is_final: bool) -> None:
        """Note that a webhook has given an event up, which limits how many other members try."""

    def note_trial(self, event: UserEvent, *, is_trying: bool) -> None:
        """Note whether a webhook keeps sending an event that may be harming its receiver."""

    def has_no_handler(self, event: Logged) -> bool:
        """Return whether the plugin is sure to do nothing for an event."""
        # The step is a reload, after which the plugin may have other scripts.
        is_reload_pending = self._next_step is not None or callable(self._handling)
        return not (is_reload_pending or "?" in self._filters or self.has_filter_for(event))

    def has_filter_for(self, event: Logged) -> bool:
        """Return whether the plugin had a handler for an event when it last named its filters."""
        if "*" in self._filters:
            return True
        if isinstance(event, UserEvent):
            return not self._filters.isdisjoint(("user", "user:", f"user:{event.name}"))
        if isinstance(event, ServiceEvent):
            return "service-changed" in self._filters
        return not isinstance(event, MemberEvent) or event.name in self._filters

    def put(self, event: MemberEvent | ServiceEvent | UserEvent) -> None:
        """Let an event wait in the mailbox; it is delivered in a later iteration of the reactor."""
        if type(event) is UserEvent and not self._keeping.wants(event):
            self.logbook.outcomes.note(event, OutcomeState.NONE)
        elif hook_of(event) in self._plugin.hooks:
            self._enqueue(event)

    def list_missed(self, events: Sequence[UserEvent], why: str) -> int:
        """List the events of an outage, which do not run; return how many have a handler."""
        missed = list(filter(self.has_filter_for, events))
        for event in missed:
            self.logbook.not_run(event, why)
        if self._listed_as_missed is not None:
            self._listed_as_missed += missed
        return len(missed)

    def put_lost(self, count: int) -> None:
        """Tell a plugin that handles user events of those that this member has missed for good."""
        if self._listed_as_missed is not None:
            self._lost_before_filters += count
        elif any(item.startswith(("*", "user")) for item in self._filters):
            self.logbook.lost += count
            self._tally.dropped += count
            self.mailbox.put(Lost(count))
            self.schedule()

    def arrived_at(self, key: int) -> float:
        """Return when the event with this key reached this member, in seconds since 1970."""
        if stored := self.mailbox.fate_of(key).arrived_at:
            return stored
        # The logbook knows only the second.
        now = self._plugin.agent.wall_clock()
        noted = arrival_time(self.logbook.arrivals, key)
        return now if noted is None or now - noted < 1 else noted

    def _enqueue(self, event: MemberEvent | ServiceEvent | UserEvent) -> None:
        """Add an event to the mailbox unless an operator has skipped it; report an overflow."""
        book = self.logbook
        # The first test only saves the call of `admits` for a plugin without failures or skips.
        if (book.failed or book.skipped) and type(event) is UserEvent and not book.admits(event):
            return
        lost = self.mailbox.lost
        book.arrived(self.mailbox.next_key)
        self.mailbox.put(event)
        if self._overtaken_key and type(event) is not UserEvent:
            self._hurry_change()
        if self.mailbox.lost > lost:
            self._tally.overflowed()
            book.lost += 1
            if not self._has_overflowed:
                log.warning(
                    "plugin %s: %d events are waiting for it, the oldest are dropped",
                    self._plugin.name,
                    len(self.mailbox) - 1,
                )
            self._has_overflowed = True
        self.schedule()

    def call(self, call: HookCall, limit: float) -> Deferred[HookResult]:
        """Call a hook immediately, whatever waits in the mailbox; it gets `limit` seconds."""
        self._log_call(call)
        result = self._caller.begin(call, limit)
        return result if isinstance(result, Deferred) else succeed(result)

    def run_before_next_event(self, step: Callable[[], None]) -> None:
        """Call `step` before the next event, which then waits until `resume` is called."""
        self._next_step = step
        if self._is_postponed:
            self._timer.cancel()  # the step does not wait for a postponed event
        self.schedule()

    def resume(self) -> None:
        """Go on to the next event, because the plugin is done with what it was handling."""
        self._handling = None
        self.schedule()
        self._changed()

    def schedule(self) -> None:
        """Set the timer for the next delivery, unless the plugin is busy or does not run."""
        if self._timer.is_set or self._handling is not None or self._state() not in DELIVERING:
            return
        if self._next_step is not None:
            self._timer.set(0.0)
        elif self.mailbox:
            backoff = 0.0
            if self._policy.has_failures:
                is_stopping = self._state() is PluginState.DRAINING
                backoff = self._policy.backoff(self._clock.seconds(), is_stopping=is_stopping)
            self._timer.set(backoff)

    def process_ended(self) -> None:
        """Call off the next delivery, which waits until the plugin's new process has started."""
        self._timer.cancel()
        self._put_open_back()
        self.logbook.outcomes.lose_runs()

    def hand_over(self) -> Mailbox:
        """Stop delivering events, and return the mailbox for the plugin that replaces this one.

        An event that the plugin is handling stays with it, until its hook ends or is cancelled.
        """
        self._timer.cancel()
        self._put_open_back()
        own, self.mailbox = self.mailbox, Mailbox()
        return own

    def keep_rest_if_late(self, deadline: float) -> None:
        """Leave the stored events to the next start if a stop might cancel their next call.

        The last call is the measure. Events that no start would run are still delivered.
        """
        if self.under_way is not None or not (self._keeping.guards_hook and self.mailbox.is_stored):
            return
        is_resumed = self._plugin.durable or self._plugin.agent.trust is not Trust.LEFT
        if is_resumed and self._clock.seconds() + 2 * self._call_took > deadline:
            waiting = len(self.mailbox)
            self.mailbox.leave_stored()
            self._log_kept(waiting - len(self.mailbox))

    def give_up(self) -> None:
        """Deliver nothing more to a stopping plugin whose time is up, and drop what is not stored.

        The hook under way is about to be cancelled. Its event is then listed as interrupted, or it
        waits again if the plugin `repeats_cut_off`.
        """
        self.has_given_up = True
        self._next_step = None
        self._timer.cancel()
        self._take_back()
        delivery = self.under_way
        is_in_hook = delivery is not self._last_opened
        if delivery is not None and is_in_hook and self._repeats_cut_off(delivery.pending):
            delivery.put_back(is_cut_off=True)
        if self.mailbox and (self.mailbox.is_stored or self._plugin.durable):
            stored = sum(map(self._keeping.stores, self.mailbox))
            self._log_kept(stored)
            if changes := len(self.mailbox) - stored:
                line = "plugin %s: stopping, %d waiting changes are not delivered"
                log.info(line, self._plugin.name, changes)
                self._list_unposted_changes()
        elif self.mailbox:
            self._drop_waiting()

    def _list_unposted_changes(self) -> None:
        """List a webhook's waiting changes, which the next start does not deliver."""
        if self._keeping.posted is None or has_stand_ins(self._plugin):
            return
        for event in self.mailbox:
            if not self._keeping.stores(event) and self.has_filter_for(event):
                self.logbook.not_run(event, "not posted: serfd has stopped while it waited")

    def _log_kept(self, count: int) -> None:
        if count:
            log.info("plugin %s: stopping, %d waiting events are kept", self._plugin.name, count)

    def _repeats_cut_off(self, event: Pending) -> bool:
        return repeats_cut_off(self._plugin) or self.makes_up_for(event)

    def _drop_waiting(self) -> None:
        waiting = len(self.mailbox.empty())
        self._tally.lost(waiting)
        name = self._plugin.name
        log.warning("plugin %s: stopping, %d waiting events are dropped", name, waiting)

    # For `serfctl deliveries`.

    @property
    def queued(self) -> dict[int, Pending]:
        """The running and waiting events in their order, by their keys in the mailbox."""
        taken = filter(None, (*self.open.values(), self.under_way, *self.ahead))
        return {delivery.key: delivery.pending for delivery in taken} | dict(self.mailbox.items())

    @property
    def is_in_call(self) -> bool:
        """Whether the oldest event has reached its hook."""
        return self.under_way is not None

    @property
    def awaited(self) -> str:
        """For people: what the oldest event waits for."""
        if self._state() not in DELIVERING:
            return "the plugin to start"
        return "the end of a pause" if self._policy.has_failures else ""

    def outcome(self, event: Logged) -> tuple[Ending, str] | None:
        """Return how an event has ended for the whole cluster, and on which member, if it has."""
        return None

    def makes_up_for(self, event: Pending) -> bool:
        """Return whether the event is repeated outside the mailbox if it fails or is dropped."""
        return False

    def retry(self, event: Pending) -> None:
        """Let a failed event wait again, behind all others, and end the backoff."""
        self.logbook.arrived(self.mailbox.next_key)
        failure = self.logbook.failure_of(event)
        self.mailbox.put_apart(event, failure.runs if failure else {})
        self._policy.end_backoff()
        self._timer.cancel()
        self.schedule()

    def skip(self, event: Logged, key: int) -> None:
        """Drop the event with this key, or with 0 a failed one. A running call is not cut off."""
        self._skip(event, key)
        self.skipped(event)
        if all(failed.failure.is_silent for failed in self.logbook.failed.values()):
            self._policy.losses.clear()  # an operator has seen to them all

    def _skip(self, event: Logged, key: int) -> None:
        delivery = self.open.get(key, self.under_way)
        if delivery is not None and delivery.key == key:
            # It leaves the journal now. `_succeeded` or `_failed` logs its end after the call.
            delivery.is_skipped = True
            delivery.done()
            self.logbook.skipped_in_call(delivery.pending, key)
            if key in self.open and all(run.event != event for run in self.logbook.running()):
                self.logbook.end(self.open.pop(key).pending, "skipped", key)
            return
        self.logbook.end(event, "skipped", key)
        if key:
            self._remove(key)

    def _remove(self, key: int) -> None:
        # The pauses and counts of failures belong to the oldest event, and go with it.
        if key == next(other for other in self.queued if other not in self.open):
            self._oldest_removed()
        self.mailbox.remove(key)
        self.schedule()
        self._changed()

    def _oldest_removed(self) -> None:
        self._policy.event_removed()
        self.hold_up.ended()
        self._timer.cancel()

    # Before a hook.

    def _work(self) -> None:
        """Run `_next_step` if there is one, and otherwise deliver the waiting events."""
        step = self._next_step
        if step is not None:
            self._handling = step
            self._next_step = None
            step()
        elif self.mailbox:
            self._deliver()

    def _deliver(self) -> None:
        """Deliver waiting events for up to `SLICE` seconds, or until a hook or the disk waits."""
        self._call_began_at = self._clock.seconds()
        until = self._call_began_at + SLICE
        self._is_call_log_read = is_read(_calls_log, logging.DEBUG)
        # A stored mailbox is not ready while it waits for the disk, and then calls `schedule`.
        while self._is_next_ready() and self._make_way():
            self._handling = delivery = self.mailbox.take()
            result = self._begin(delivery.pending)
            if self._has_overflowed and not self.mailbox:
                self._has_overflowed = False
            if not isinstance(result, HookResult):
                _ = result.addCallback(self._delivered)
                return
            self._handled(result)
            # After a failure, `schedule` decides how long the next event waits.
            is_done = result is DONE or result.is_done
            if not is_done or not self.mailbox or self._clock.seconds() >= until:
                self.resume()
                return

    def _is_next_ready(self) -> bool:
        if self._overtaken_key and self.mailbox.has_change_behind(self._overtaken_key):
            self.mailbox.advance_change()
        return self.mailbox.is_ready(self.schedule)

    def _hurry_change(self) -> None:
        """End the pause of a postponed user event if a change may overtake it."""
        if self.mailbox.has_change_behind(self._overtaken_key):
            self._policy.postponed_until = 0.0
            self._timer.cancel()

    def _make_way(self) -> bool:
        """Do what must come before the oldest event; return whether that event may begin now."""
        return True

    def _begin(self, event: Pending) -> HookResult | Deferred[HookResult]:
        """Call the hook for an event that has just left the mailbox."""
        call = call_for(event)
        caller = self._caller
        if self._is_call_log_read:
            self._log_call(call)
        # A durable plugin's event must have left the journal before the next one begins.
        # A `HookCaller` runs the hook in the daemon's process, so there is nothing to send ahead.
        if isinstance(caller, HookCaller) or self._plugin.durable or self._state() not in RUNNING:
            return caller.begin(call, self.hook_timeout)
        return caller.begin(call, self.hook_timeout, self._take_ahead(), self._advance)

    def _take_ahead(self) -> list[Pending]:
        """Take out the events that the plugin's own process gets in advance."""
        # The last event stays, so that changes can still be merged into it.
        # The batch grows as 1, 3, 7 … while the process gets through each one.
        count = min(2 * self._begun_of_last_batch + 1, AHEAD_MAX, len(self.mailbox) - 1)
        self._begun_of_last_batch = 0
        for upcoming in list(islice(self.mailbox, max(0, count))):
            if not (self.mailbox.may_go_ahead() and self._may_go_ahead(upcoming)):
                break
            self.ahead.append(self.mailbox.take())
        return [delivery.pending for delivery in self.ahead]

    def _may_go_ahead(self, event: Pending) -> bool:
        """Return whether an event may reach the plugin's own process without passing `_begin`."""
        return not self.reports_outcomes  # `ScriptLink.take` must know which event is under way

    def _advance(self) -> HookCall:
        """Note that the plugin's process has handled an event; return the next hook call."""
        handled = self._handling
        assert isinstance(handled, Delivery)
        handled.done()
        self._note_success(handled.pending, DONE)
        self._succeeded(handled)
        self._begun_of_last_batch += 1
        self._handling = self.ahead.popleft()
        call = call_for(self._handling.pending)
        if self._is_call_log_read:
            self._log_call(call)
        return call

    def _log_call(self, call: HookCall) -> None:
        if is_read(_calls_log, logging.DEBUG) and call.hook in self._plugin.hooks:
            _calls_log.debug("plugin %s: calling %s", self._plugin.name, call)

    # After a hook.

    def _delivered(self, result: HookResult) -> None:
        self._call_took = self._clock.seconds() - self._call_began_at
        if not isinstance(self._caller, HookCaller):
            self.mailbox.ahead_wanted = min(2 * self._begun_of_last_batch + 1, AHEAD_MAX)
        self._handled(result)
        self.resume()

    def _handled(self, result: HookResult) -> None:
        delivery, self._handling = self._handling, None
        assert isinstance(delivery, Delivery)
        # A result ends the batch, and the events that the process has not begun wait again.
        if self.ahead:
            self._take_back()
        if delivery is self._last_opened:
            return
        if result is DONE or result.is_done:
            delivery.done()
            if result is DONE and not self.reports_outcomes:  # the usual case is spared a call
                self.logbook.outcomes.hook_returned(delivery.pending)
            else:
                self._note_success(delivery.pending, result)
            self._succeeded(delivery)
        else:
            self._failed(delivery, result)

    def _take_back(self) -> None:
        """Return the events that were sent ahead to the front of the mailbox."""
        while self.ahead:
            self.ahead.pop().put_back()

    def _note_success(self, event: Pending, result: HookResult) -> None:
        """Note for `serfctl event -wait` that an event's hook has returned."""
        # IGNORED: the hook has returned `NotImplemented`. NONE says that nothing has handled the
        # event, and does not replace an outcome that the plugin has reported itself.
        if result == IGNORED:
            self.logbook.outcomes.note(event, OutcomeState.IGNORED)
        elif self.reports_outcomes:
            self.logbook.outcomes.note(event, OutcomeState.NONE)
        else:
            self.logbook.outcomes.hook_returned(event)

    def _succeeded(self, delivery: Delivery, ending: Ending = "handled") -> None:
        event = delivery.pending
        if type(event) is MemberEvent and hook_of(event) not in self._plugin.hooks:
            return  # it has only waited so that catching up learns of it in its turn
        if self._tracks_own_work and ending == "handled" and self._had_no_handler(delivery):
            self.logbook.had_no_handler(event, delivery.key)
        else:
            self.logbook.end(event, ending, delivery.key)
        if self._policy.has_failures:
            self.hold_up.ended()
            self._policy.event_succeeded(hook_of(event))

    def _had_no_handler(self, delivery: Delivery) -> bool:
        """Return whether a bundled plugin's hook has found nothing to do for an event."""
        return self._attempt_at(delivery) is None

    def _attempt_at(self, delivery: Delivery) -> Attempt | None:
        return self.attempt if self.attempt and self.attempt.delivery is delivery else None

    def _failed(self, delivery: Delivery, result: HookResult) -> None:
        """Put a failed event back for another attempt, or give it up, as `FailurePolicy` says."""
        event = delivery.pending
        key = delivery.key
        hook = hook_of(event)
        now = self._clock.seconds()
        repeats = self._repeats_cut_off(event)
        if self.has_given_up and not repeats:
            self._cut_off(delivery, result)
            return
        is_crash = result.outcome is Outcome.CRASHED
        is_repeated = self._policy.event_failed(
            hook, result, self._tally.last_error, now, repeats_cut_off=repeats
        )
        if result.retry_in is None:
            attempt = self._attempt_at(delivery) or Attempt(delivery)
            attempt.hook_error = self._tally.last_error
            if is_crash and not repeats:
                attempt.hook_error = f"interrupted: {attempt.hook_error}"
            self.logbook.call_failed(event, key, attempt.error)
            # A bundled plugin's process may end before any script. No success would unlist that.
            has_begun = not self._tracks_own_work or attempt is self.attempt
            if is_repeated and has_begun and not self.has_given_up:
                self.list_early(delivery, attempt.error)
        if delivery.is_skipped:
            self.logbook.end(event, "skipped", key)
            self._oldest_removed()
        elif self.has_given_up:  # the event was put back then
            self.hold_up.ended()
        elif is_repeated:
            delivery.put_back()
            if self._is_hold_up(result):
                self.hold_up.postponed(hook)
            if type(event) is UserEvent and self._may_be_overtaken(key, result):
                self._overtaken_key = key
                self._hurry_change()
        else:
            # List it as failed, for an operator to retry. That makes no sense for `Lost`, which
            # only tells the plugin of dropped events, or for an event that is repeated anyway.
            if not isinstance(event, Lost) and not self.makes_up_for(event):
                self.logbook.give_up(event, *self.logbook.failed_calls(event, key))
                self.logbook.outcomes.note(event, OutcomeState.FAILED, self._tally.last_error)
            self._drop(event, has_crashed=is_crash)
            self.hold_up.ended()
            delivery.done()

    def _cut_off(self, delivery: Delivery, result: HookResult) -> None:
        """List an event whose hook a stop or a reload has cancelled, and that is not repeated."""
        event = delivery.pending
        self.hold_up.ended()
        if delivery.is_skipped:
            self.logbook.end(event, "skipped", delivery.key)
        elif result.retry_in is not None:  # the hook has answered in time after all
            delivery.put_back()
        elif not isinstance(event, Lost):
            why = "interrupted: a stop or a reload has cancelled the call"
            log.warning("plugin %s: %s was %s", self._plugin.name, call_for(event), why)
            self.logbook.interrupted(event, why)
            self._tally.lost(1)
        delivery.done()

    def list_early(self, delivery: Delivery, error: str) -> None:
        """List a user event as failed, although its call goes on or will be repeated.

        A restart or a reload can drop the event, or take its script away, before it is given up.
        With `once`, the other members make up for that.
        """
        event = delivery.pending
        if type(event) is not UserEvent or self._plugin.options.once:
            return
        if not delivery.is_skipped and identity_of(event) not in self.logbook.skipped:
            attempts = self.logbook.failed_calls(event, delivery.key).attempts
            self.logbook.give_up(event, attempts, error)

    def _may_be_overtaken(self, key: int, result: HookResult) -> bool:
        """Return whether a postponed user event would hold changes up for over `hook_timeout`."""
        if result.retry_in is None or not lets_changes_pass(self._plugin):
            return False
        waited = self._plugin.agent.wall_clock() - self.arrived_at(key)
        return waited + result.retry_in >= self.hook_timeout

    def _is_hold_up(self, result: HookResult) -> bool:
        """Return whether a result is a postponement that becomes a problem if it lasts."""
        # Bundled plugins also postpone events while all is well, and report their own failures.
        return result.retry_in is not None and not self._tracks_own_work

    def _drop(self, event: Pending, *, has_crashed: bool) -> None:
        """Give up an event that has failed for the last time."""
        if has_crashed or not isinstance(event, Lost):  # lost events are counted already
            why = self._why_dropped(event, has_crashed=has_crashed)
            self._record_drop(event, why, has_crashed=has_crashed, is_lost=True)

    def _why_dropped(self, event: Pending, *, has_crashed: bool) -> str:
        if has_crashed and not self._repeats_cut_off(event):
            return f"its process has ended during {call_for(event)}"
        if has_crashed:
            return f"its process has ended {CRASHES_MAX} times during {call_for(event)}"
        retries = self._plugin.options.event_retries
        return f"{call_for(event)} is not repeated, with event_retries = {retries}"

    def _record_drop(self, event: Pending, why: str, *, has_crashed: bool, is_lost: bool) -> None:
        """Count a dropped event, and save it after crashes or if the options show that it matters.

        Without `is_lost`, the event may still be handled elsewhere or later. It is saved too,
        because this daemon may never learn its outcome.
        """
        if has_crashed:
            self._tally.set_aside += 1
        if is_lost:
            self._tally.lost(1)
        if has_crashed or self._plugin.options.event_retries or self._plugin.durable:
            level = logging.ERROR if has_crashed else logging.WARNING
            fate = "set aside" if is_lost else "noted"
            self.set_aside(event, self._tally.last_error, f"{why}; the event is {fate}", level)

    def set_aside(
        self, event: Pending, error: str, line: str, level: int = logging.WARNING
    ) -> None:
        """Save an event with its error, and then log `line`, followed by where the event is."""
        name = self._plugin.name
        hint = "" if self.makes_up_for(event) else f"; see serfctl deliveries {name}"
        stored = Deferred.fromCoroutine(set_aside(event, error, self._plugin.agent))
        _ = stored.addCallback(lambda at: log.log(level, "plugin %s: %s%s%s", name, line, at, hint))
