"""`ResyncDeliveries`: all that `resync_members` changes in the delivery of a plugin's events.

Most methods here override steps of `Deliveries`.

n2 goes down, and the hook for that event fails. Then n2 joins at a new address. Before that join,
this class delivers the end for the old address again, past the mailbox. In the other order, a
plugin that keeps its list by name would add n2, and then remove it.
"""

from twisted.internet.defer import Deferred

from serfd.agent.mailbox import Delivery, Pending
from serfd.events import MemberEvent, ServiceEvent, UserEvent
from serfd.plugin_host.delivery.deliveries import Deliveries, DeliveryParts
from serfd.plugin_host.delivery.logbook_entries import Ending, Logged
from serfd.plugin_host.delivery.plugin_state import RUNNING
from serfd.plugin_host.hook_calls import DONE, HookResult, Outcome, call_for, hook_of
from serfd.plugin_host.resync.resync import Resync


class ResyncDeliveries(Deliveries):
    """Tells a `Resync` of each call about members, and delivers the events that it makes up.

    Those come whenever the mailbox is empty, and before a join, for the end at an old address.
    Unless `Resync` repeats them, they pass through the mailbox, and fail as real events do.
    """

    def __init__(self, resync: Resync, parts: DeliveryParts) -> None:
        super().__init__(parts)
        self._resync = resync
        self._repeats_failures = parts.plugin.options.resync_members is True
        resync.repeats_failures = resync.scripts.are_repeated = self._repeats_failures
        resync.list_interrupted(self.logbook, self.mailbox)
        self._made_up: MemberEvent | None = None
        """The last made-up event that was put into the mailbox."""

    @property
    def errors(self) -> list[str]:
        """The errors of the hooks that keep failing, even if only for some members, and advice."""
        # The policy lists a hook only if all its recent calls have failed.
        for_some = dict.fromkeys(self._resync.failing_hooks, self._tally.last_error)
        by_hook = for_some | self._policy.hook_errors
        if self._resync.has_no_failed_update and "member_update" not in for_some:
            by_hook.pop("member_update", None)  # the members for which it has failed are gone
        return [*by_hook.values(), self._resync.advice]

    def plugin_started(self) -> None:
        """Note that an instance of the plugin has started, and may know no member."""
        self._resync.attach(self.schedule, has_own_process=self._plugin.child is not None)

    def plugin_stopped(self) -> None:
        """Note that the plugin has stopped for good, and make up no more events."""
        super().plugin_stopped()
        self._resync.detach()

    def put(self, event: MemberEvent | ServiceEvent | UserEvent) -> None:
        """Let an event wait in the mailbox; a join or an end waits there even without a hook."""
        # The record needs joins and ends, even if the plugin has no hook for them.
        is_followed = type(event) is MemberEvent and self._resync.happened(event)
        if is_followed or hook_of(event) in self._plugin.hooks:
            self._enqueue(event)
        elif self._resync.is_due:  # a member may have been forgotten without an end
            self.schedule()

    def schedule(self) -> None:
        """Set the timer for the next delivery, which may be that of a made-up event."""
        super().schedule()
        is_idle = not self._timer.is_set and self._handling is None
        if is_idle and self._resync.is_due and self._state() in RUNNING:
            self._timer.set(0.0)

    def makes_up_for(self, event: Pending) -> bool:
        """Return whether the event is a change of members that is repeated while it is true."""
        return self._repeats_failures and self._resync.follows(event)

    def skip(self, event: Logged, key: int) -> None:
        """Drop an event; unless failures are repeated, do not make up for a waiting one."""
        is_waiting = key in dict(self.mailbox.items())  # the record has those that have begun
        if is_waiting and isinstance(event, MemberEvent) and not self.makes_up_for(event):
            self._resync.waive(event)
        super().skip(event, key)

    # Before a hook.

    def _work(self) -> None:
        # Events are made up only when there is nothing else to do.
        if self._next_step is not None or self.mailbox:
            super()._work()
        elif self._state() in RUNNING:
            event = self._resync.next_event()
            if event is not None and self.makes_up_for(event):
                self._make_up(event)
            elif event is not None:
                self._made_up = event
                self.logbook.arrived(self.mailbox.next_key)
                self.mailbox.put_apart(event)
                self.schedule()

    def _make_way(self) -> bool:
        """Return whether the oldest event may begin; a join may wait for the disk or for an end."""
        event = next(iter(self.mailbox))
        if type(event) is not MemberEvent:
            return True
        # A member's new address is recorded on disk before the plugin hears of it.
        if not self._resync.is_ready(event, self.mailbox):
            return False
        end = self._resync.end_before(event)
        if end is not None and self._resync.is_ready(end, self.mailbox):
            self._make_up(end)
        return end is None

    def _begin(self, event: Pending) -> HookResult | Deferred[HookResult]:
        if type(event) is MemberEvent:
            self._resync.hook_begins(event, is_made_up=event is self._made_up)
        return super()._begin(event)

    def _may_go_ahead(self, event: Pending) -> bool:
        # A change of members is not sent to the plugin's own process in advance, because it must
        # pass `_make_way` and `_begin`.
        return type(event) is not MemberEvent and super()._may_go_ahead(event)

    def _make_up(self, event: MemberEvent) -> None:
        """Deliver an event that the plugin has missed or failed to handle.

        It bypasses the mailbox, so a failure causes no backoff. `_resync` repeats the
        event, or else it is listed as failed.
        """

        def ended(result: HookResult) -> None:
            # The success of a fallback must not reset the count of the real update's failures.
            if not self._resync.is_fallback(event):
                self._policy.made_up_event_ended(call.hook, result, self._tally.last_error)
            if self._count_crash(result):
                self._drop(event, has_crashed=True)
            if not result.is_done and not self._repeats_failures:
                self.logbook.give_up(event, 1, self._tally.last_error)
                self._drop(event, has_crashed=False)
                result = DONE
            self._resync.hook_ended(result)
            self.resume()

        self._handling = event
        self._resync.hook_begins(event, is_made_up=True)
        call = call_for(event)
        _ = self.call(call, self.hook_timeout).addCallback(ended)

    # After a hook.

    def keep_open(self, delivery: Delivery) -> None:
        """Also end the call about members: a script counts as done when it is queued."""
        super().keep_open(delivery)
        if type(delivery.pending) is MemberEvent:
            self._resync.hook_ended(DONE)

    def _succeeded(self, delivery: Delivery, ending: Ending = "handled") -> None:
        super()._succeeded(delivery, ending)
        if type(delivery.pending) is MemberEvent:
            self._resync.hook_ended(DONE)

    def _failed(self, delivery: Delivery, result: HookResult) -> None:
        # The order matters: `hook_ended` ends the call that `_count_crash` looks at.
        self._count_crash(result)
        super()._failed(delivery, result)
        is_kept = self.has_given_up and self._repeats_cut_off(delivery.pending)
        is_repeated = self.makes_up_for(delivery.pending) or is_kept or delivery.key in self.queued
        self._resync.hook_ended(result if is_repeated else DONE)

    def _count_crash(self, result: HookResult) -> bool:
        """Tell `_resync` if the hook has crashed; return whether it has set the event aside.

        `_resync` sets an update aside after its third crash, and tries it again only after a pause.
        A kill for blocking does not count: a database that hangs is no fault of the event.
        """
        return result.outcome is Outcome.CRASHED and self._resync.hook_crashed()

    def _drop(self, event: Pending, *, has_crashed: bool) -> None:
        if not self.makes_up_for(event):
            super()._drop(event, has_crashed=has_crashed)
            return
        why = f"resync_members repeats {call_for(event)} while it is still true"
        if has_crashed:
            why = self._why_dropped(event, has_crashed=True)
            why += ", which resync_members repeats while it is still true"
        self._record_drop(event, why, has_crashed=has_crashed, is_lost=False)
