"""`OnceDeliveries`: all that `once` changes in the delivery of a plugin's events.

Before each call, the plugin's `Gate` asks the other members. It returns `NO_NEED` if one has a
receipt, or turns the event away with `LATER` if this member must wait. Most methods here override
steps of `Deliveries`.

The hook fails for the last time for the deploy v1 on n1, whose disk is full. A plugin without
`once` would count v1 as lost. Here n1 leaves it to n2, and goes on to its next event. Likewise, if
n1 stops while v2 waits, and n2 can take over, n1 only logs that it leaves v2 to the others.
"""

import logging
from collections.abc import Sequence
from functools import partial
from math import inf
from typing import TypeGuard

from twisted.internet.defer import Deferred, succeed

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.mailbox import Delivery, Pending
from serfd.base.problem_ids import ONCE_WAIT
from serfd.base.problems import NodeProblem
from serfd.events import MemberEvent, MemberEventKind, ServiceEvent, UserEvent
from serfd.plugin_host.delivery.deliveries import Deliveries, DeliveryParts
from serfd.plugin_host.delivery.hold_up import HOLD_UP_MAX
from serfd.plugin_host.delivery.logbook import SUPERSEDED, id_of
from serfd.plugin_host.delivery.logbook_entries import Ending, Logged
from serfd.plugin_host.delivery.plugin_state import DELIVERING, ENDING
from serfd.plugin_host.hook_calls import HookResult, call_for, hook_of
from serfd.plugin_host.once.gate import Gate, Shared
from serfd.plugin_host.once.messages import Refusal

log = logging.getLogger("serfd.hooks.runner")


class OnceDeliveries(Deliveries):
    """Leads each event through a `Gate`, which may find that another member handles it."""

    def __init__(self, gate: Gate, parts: DeliveryParts) -> None:
        super().__init__(parts)
        self.gate = gate
        self.outcomes = gate.outcomes
        self._turned_away_at = inf
        """When the gate began to turn the oldest event away, in the reactor's seconds."""
        self._was_hurried = False
        """Whether `hurry` has found the oldest event due since its last attempt began."""
        gate.attach(self)

    @property
    def is_due(self) -> bool:
        """Whether a delivery is about to begin, or an event is at the gate."""
        return self.under_way is not None or super().is_due

    @property
    def waited_for_turn(self) -> float | None:
        """Seconds since the gate first turned the oldest event away; None unless it pauses now."""
        # Negative if the event has not been turned away, because `_turned_away_at` is infinite.
        waited = self._clock.seconds() - self._turned_away_at
        return waited if self._timer.is_set and waited >= 0 else None

    @property
    def is_drained(self) -> bool:
        """Whether no event waits, neither in the mailbox nor at the gate."""
        return self.under_way is None and super().is_drained

    @property
    def errors(self) -> list[str]:
        """The errors of the hooks that keep failing, even if others then handle their events."""
        return super().errors + (
            [self._tally.last_error] if self.gate.standing.keeps_failing else []
        )

    def plugin_stopped(self) -> None:
        """Note that the plugin has stopped for good, so that no event waits any more."""
        super().plugin_stopped()
        self._end_wait()

    def note_trial(self, event: UserEvent, *, is_trying: bool) -> None:
        """Let the gate tell the other members whether a webhook here keeps sending an event."""
        self.gate.note_refusal(event, Refusal.TRYING if is_trying else Refusal.NONE)

    def note_refusal(self, event: UserEvent, *, is_final: bool) -> None:
        """Let the gate tell the other members that a webhook has given an event up."""
        self.gate.note_refusal(event, Refusal.FINAL if is_final else Refusal.GIVEN_UP)

    def put(self, event: MemberEvent | ServiceEvent | UserEvent) -> None:
        """Let an event wait in the mailbox, without the members that need no call."""
        if type(event) is MemberEvent:
            if event.kind is MemberEventKind.JOIN:
                # Members that join may have receipts for events that have failed here: ask them.
                self.gate.catch_up.met(member.name for member in event.members)
            news = self.gate.view.news_in(event)
            # A webhook's member events pass the gate by, because it shares them out itself.
            if self._keeping.posted is None:
                event = news
            if not event.members:
                return
        super().put(event)

    # For the gate.

    @property
    def can_run(self) -> bool:
        """Whether the plugin gets to its events: it runs, or its first start is under way."""
        return not self.has_given_up and not self._policy.outage(self._clock.seconds())

    @property
    def is_stopping(self) -> bool:
        """Whether the plugin has been told to stop, and has no successor."""
        return self._state() in ENDING

    def claims(self, event: Pending) -> TypeGuard[Shared]:
        """Return whether only one member handles an event, and this one could be it."""
        return Gate.covers(event) and self.has_filter_for(event)

    def put_known(self, event: MemberEvent) -> None:
        """Let a change of members wait that the gate has made up."""
        super().put(event)

    def hurry(self, *, is_due: bool) -> None:
        """Attempt the oldest event sooner, because another member may be waiting for it.

        This ends a backoff, but neither the pause before a failed event's repeat nor one that the
        hook has asked for. The pause after `LATER` ends only if the gate says that the event
        `is_due`; otherwise this member would race one that is ahead of it. With `is_due`, a poll
        that is under way may get outdated answers, so `_handled` lets no pause follow it.
        """
        self._was_hurried |= is_due
        if is_due and self._turned_away_at < inf:
            self._policy.postponed_until = 0.0
        if self._timer.is_set:
            self._policy.cut_backoff_short()
            self._timer.set_within(max(0.0, self._policy.postponed_until - self._clock.seconds()))

    def drop_skipped(self) -> None:
        """Drop the skipped events now, since the pause of one would hold up the next."""
        for key, event in self.queued.items():
            if self.outcomes.is_skipped(event):
                self.skip(event, key)

    # For `serfctl deliveries`.

    @property
    def is_in_call(self) -> bool:
        """Whether the oldest event has passed the gate, or need not."""
        delivery = self.under_way
        return delivery is not None and (self.gate.is_calling or not self.claims(delivery.pending))

    @property
    def awaited(self) -> str:
        """For people: whom or what the oldest event waits for."""
        if self._turned_away_at < inf:
            return self.gate.awaited
        return "the other members" if self.under_way else super().awaited

    def outcome(self, event: Logged) -> tuple[Ending, str] | None:
        """Return how an event has ended, and on which member, if the receipts say so."""
        return self.outcomes.of(event)

    def _oldest_removed(self) -> None:
        self._end_wait()
        self.gate.standing.moved_on()
        super()._oldest_removed()

    # Before a hook.

    def _make_way(self) -> bool:
        """Drop the oldest event and return False if it is a retry that a newer event outdates."""
        key, event = next(iter(self.mailbox.items()))
        if not self.outcomes.withdraw_retry(event):
            return True
        line = "plugin %s: event %s is not retried, since it may undo a newer one; use -force"
        log.warning(line, self._plugin.name, id_of(event))
        self._remove(key)
        return False

    def _begin(self, event: Pending) -> HookResult | Deferred[HookResult]:
        self._was_hurried = False
        if self.claims(event):
            return Deferred.fromCoroutine(self.gate.attempt(event, self._let_in))
        if self._keeping.posted is not None and isinstance(event, UserEvent):
            return Deferred.fromCoroutine(self.gate.follow(event))
        return super()._begin(event)

    def _let_in(self, event: Pending) -> Deferred[HookResult]:
        """Call the hook, since the gate allows it. An unforced retry first checks newer events."""
        failure = self.logbook.failure_of(event)
        if failure and failure.is_guarded:
            checked = Deferred.fromCoroutine(self.outcomes.check_newer(event))
            return checked.addCallback(lambda _: self._call_if_wanted(event))
        return self._call_if_wanted(event)

    def _call_if_wanted(self, event: Pending) -> Deferred[HookResult]:
        # While the gate was asking, the plugin may have stopped or crashed, an operator may have
        # skipped the event, a newer event may have outdated its retry, or this member may have lost
        # a webhook's `once_tags`.
        if (
            self._state() not in DELIVERING
            or (self.under_way and self.under_way.is_skipped)
            or self.outcomes.is_overtaken(event)
            or not self.claims(event)
        ):
            return succeed(Gate.LATER)
        self._end_wait()
        return self.call(call_for(event), self.hook_timeout)

    def _may_go_ahead(self, event: Pending) -> bool:
        # No event is sent to the plugin's own process in advance, since it would bypass the gate.
        return False

    # After a hook.

    def _handled(self, result: HookResult) -> None:
        delivery = self.under_way
        assert delivery is not None
        if result is Gate.SUPERSEDED:
            why = f"it has failed on another member, and {SUPERSEDED}"
            self._list_uncalled(delivery, why, SUPERSEDED)
            return
        if result is Gate.UNATTENDED:
            self._list_uncalled(delivery, "no member with the `once_tags` has posted it", "")
            return
        if result is Gate.REFUSED:
            self._list_uncalled(delivery, "the receiver has not accepted it from other members", "")
            return
        if result is Gate.LATER:
            self._note_wait()
        elif result.is_done:
            self._end_wait()
            self.gate.standing.moved_on()
        elif result.retry_in is not None or not isinstance(delivery.pending, UserEvent):
            # A postponement, or a failure for a change of members, starts the time after which the
            # others stop waiting for this member's events.
            self.gate.standing.postponed(self._clock.seconds())
        if result is Gate.NO_NEED:  # which does not show that this member's hook works again
            self._policy.end_backoff()
        super()._handled(result)
        # `hurry` was called during the poll, so cancel the pause that `LATER` has just set.
        if result is Gate.LATER and self._was_hurried:
            self._policy.postponed_until = 0.0

    def _list_uncalled(self, delivery: Delivery, why: str, outdated: str) -> None:
        """List the event under way as failed, without a call, so that it can be retried."""
        self._handling = None
        event = delivery.pending
        if delivery.is_skipped:
            self.logbook.end(event, "skipped", delivery.key)
        else:
            error = f"not run: {why}"
            log.warning("plugin %s: %s: %s", self._plugin.name, call_for(event), error)
            self.logbook.give_up(event, 0, error, outdated)
            self.logbook.outcomes.note(event, OutcomeState.FAILED, error)
        delivery.done()
        self._oldest_removed()

    def _note_success(self, event: Pending, result: HookResult) -> None:
        if result is not Gate.NO_NEED:
            super()._note_success(event, result)
        elif isinstance(event, UserEvent):
            ending, member = self.outcome(event) or ("handled", "another member")
            state = OutcomeState.ELSEWHERE if ending == "handled" else OutcomeState(ending)
            self.logbook.outcomes.note(event, state, f"on {member}")

    def _succeeded(self, delivery: Delivery, ending: Ending = "handled") -> None:
        event = delivery.pending
        if self._keeping.posted is not None and not isinstance(event, UserEvent):
            # The hook's return does not say that a webhook has posted such an event.
            self._policy.event_succeeded(hook_of(event))
            return
        if self.outcomes.is_skipped(event):
            ending = "skipped"
        elif isinstance(event, UserEvent) and (
            delivery.is_skipped or self.logbook.failure_of(event)
        ):
            # The others may no longer ask about a skipped or failed event, so send its receipt.
            _ = Deferred.fromCoroutine(self.outcomes.announce([event]))
        super()._succeeded(delivery, ending)
        # Take the events that have receipts by now off the list of failed ones.
        self.outcomes.review(of_members=not isinstance(event, UserEvent))

    def _had_no_handler(self, delivery: Delivery) -> bool:
        return super()._had_no_handler(delivery) and not self.claims(delivery.pending)

    def _note_wait(self) -> None:
        """Note that the gate has turned the event away; report a problem after `HOLD_UP_MAX`."""
        name = self._plugin.name
        now = self._clock.seconds()
        self._turned_away_at = min(self._turned_away_at, now)
        if now >= self._turned_away_at + HOLD_UP_MAX and not self.has_given_up:
            cause = f"plugin {name} has waited over a minute for {self.gate.awaited}"
            remedy = "none if the hook is just slow; otherwise run serfctl status -all"
            remedy += f" and serfctl deliveries {name}"
            self.gate.long_wait.set(NodeProblem(ONCE_WAIT, cause, remedy, subject=name))

    def _end_wait(self) -> None:
        self._turned_away_at = inf
        self.gate.long_wait.set(None)

    def _is_hold_up(self, result: HookResult) -> bool:
        return result is not Gate.LATER and super()._is_hold_up(result)

    def _drop(self, event: Pending, *, has_crashed: bool) -> None:
        """Leave an event that has failed for the last time to other members, if any can try it."""
        self.gate.standing.moved_on()
        if self.gate.pass_on(event, partial(self._tally.lost, 1)):
            why = f"{self._why_dropped(event, has_crashed=has_crashed)}, and other members will try"
            self._record_drop(event, why, has_crashed=has_crashed, is_lost=False)
        else:
            super()._drop(event, has_crashed=has_crashed)

    def list_missed(self, events: Sequence[UserEvent], why: str) -> int:
        """Also ask whether another member has handled them."""
        count = super().list_missed(events, why)
        self.gate.catch_up.met(self.gate.view.others())
        return count

    def _drop_waiting(self) -> None:
        self.mailbox.leave_stored()
        if not self.mailbox:
            return
        # The heirs may not have been chosen for an event.
        has_choice = any(isinstance(event, UserEvent) and event.envelope for event in self.mailbox)
        if self.gate.has_heirs and not has_choice and all(map(self.gate.covers, self.mailbox)):
            name = self._plugin.name
            waiting = len(self.mailbox.empty())
            log.info("plugin %s: stopping, %d events are left to other members", name, waiting)
        else:
            super()._drop_waiting()
