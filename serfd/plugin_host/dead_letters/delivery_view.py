"""`DeliveryView`: decides which of a plugin's events an operator may retry or skip. It has no I/O.

Suppose that the hook has failed for the event `deploy v1`, and has succeeded for `deploy v2`. A
retry of v1 would leave the old version running, so v1 is outdated, and its retry needs `-force`.
"""

from collections.abc import Hashable, Mapping, Sequence
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, NamedTuple, cast

from serfd.agent.agent import Agent
from serfd.agent.mailbox import Pending
from serfd.base.errors import CommandError
from serfd.base.text import shown
from serfd.events import Member, MemberEvent, MemberEventKind, ServiceEvent, UserEvent
from serfd.plugin_host.delivery.logbook import id_of, identity_of, is_newer
from serfd.plugin_host.delivery.logbook_entries import FailedEvent, Logged
from serfd.plugin_host.delivery.plugin_state import PluginState
from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.delivery.unfinished import unfinished

if TYPE_CHECKING:
    from serfd.plugin_host.once.deliveries import OnceDeliveries


class SelectedEvent(NamedTuple):
    """An event that an operator has named."""

    event: Logged
    key: int | None
    """Its key in the mailbox if it is running or waiting; None if it has failed."""


class DeliveryView:
    """One plugin's events at the moment of an operator's request, so it must be used at once."""

    def __init__(self, agent: Agent, runner: PluginRunner) -> None:
        self._agent = agent
        self.runner = runner
        self.plugin = runner.plugin
        self.deliveries = deliveries = runner.deliveries
        self.logbook = deliveries.logbook
        self.shared: Sequence[Pending] = ()
        """With `once`, the events that this member or another will still try."""
        self._shared_outcomes = None
        """None without the option `once`."""
        # A section that a reload has removed is listed while its last script runs.
        if self.plugin.options.once and runner.state is not PluginState.STOPPED:
            self._shared_outcomes = cast("OnceDeliveries", deliveries).outcomes
            self._shared_outcomes.review()
            self.shared = self._shared_outcomes.unfinished()
        self.queued = deliveries.queued
        """The running and waiting events in their order, by their keys in the mailbox."""
        self.entries = list(unfinished(deliveries, agent.wall_clock()))
        """Those events, and the ones of which only scripts remain."""

    @property
    def failed(self) -> list[FailedEvent]:
        """The failed events that are not being retried, the oldest first."""
        retried = {identity_of(event) for event in self.queued.values()}
        return [entry for identity, entry in self.logbook.failed.items() if identity not in retried]

    def age_of(self, time: float) -> int:
        """Return the whole seconds since a time in seconds since 1970."""
        return max(0, int(self._agent.wall_clock() - time))

    def select(self, wanted: str) -> list[SelectedEvent]:
        """Return the events that an id names, or with `all` the failed ones.

        Raises CommandError if no failed, waiting or running event has the id.
        """
        failed = [SelectedEvent(entry.event, key=None) for entry in self.failed]
        if wanted == "all":
            return failed
        found = [selected for selected in failed if id_of(selected.event) == wanted]
        if not found:
            found = self._queued_with_id(wanted)
        if not found:
            raise CommandError(self._why_not_found(wanted))
        return found

    def why_outdated(self, event: Logged) -> str:
        """Return why the retry of a failed event could undo something newer; empty if not."""
        failure = self.logbook.failure_of(event)
        if failure is not None and failure.outdated:
            return failure.outdated
        if isinstance(event, ServiceEvent):
            return "its services may have changed since"
        if isinstance(event, MemberEvent):
            for member_then in event.members:
                # A reap is still true if the member is not listed at all.
                expected = None if event.kind is MemberEventKind.REAP else member_then
                if _state_of(self._agent.member(member_then.name)) != _state_of(expected):
                    return f"the member {shown(member_then.name)} has changed since"
        elif isinstance(event, UserEvent):
            # A rank is a position among the failed events; -1 means that none is left to try.
            if self._newest_unfinished.get(event.name, -1) > self._ranks[identity_of(event)]:
                return "a newer event of its name is under way"
            if self._shared_outcomes is not None and not self._agent.trust:
                return "a newer event may have been handled by members that are out of reach"
        return ""

    def skipped_with(self, event: Logged) -> list[UserEvent]:
        """Return the unfinished events that a skip of this one ends too, since it replaces them."""
        if not isinstance(event, UserEvent):
            return []
        return [
            older
            for older in self.shared
            if isinstance(older, UserEvent) and older.coalesce and is_newer(event, than=older)
            if older.envelope == event.envelope
        ]

    def _queued_with_id(self, wanted: str) -> list[SelectedEvent]:
        found = []
        for key, event in self.queued.items():
            if id_of(event) == wanted:
                found.append(SelectedEvent(event, key))
                # A user event that is queued twice, because a member has replayed it, is one event:
                # select all copies. Other events with equal ids are distinct: select the first.
                if not isinstance(event, UserEvent):
                    break
        return found

    def _why_not_found(self, wanted: str) -> str:
        if any(id_of(entry.event) == wanted for entry in self.entries):
            return f"only a script remains of the event {wanted}; to stop it, end its process"
        for ended in reversed(self.logbook.ended_events()):
            if id_of(ended.event) == wanted:
                remedy = "to run it again, send a new event"
                return f"the event {wanted} has already been {ended.ending}; {remedy}"
        return f"no failed, waiting or running event has the id {shown(wanted)} here"

    @cached_property
    def _ranks(self) -> Mapping[Hashable, int]:
        """The order of the failed events. Lamport times would not do: they can begin anew."""
        return {identity: rank for rank, identity in enumerate(self.logbook.failed)}

    @cached_property
    def _newest_unfinished(self) -> Mapping[str, float]:
        """For each name of user events, the highest rank of one that will still be tried."""
        newest: dict[str, float] = {}
        for event in (*self.queued.values(), *self.shared):
            if isinstance(event, UserEvent):
                # An event that has never failed is newer than all that have.
                rank = self._ranks.get(identity_of(event), inf)
                newest[event.name] = max(rank, newest.get(event.name, -1))
        return newest


def _state_of(member: Member | None) -> object:
    if member is None:
        return None
    return member.status, member.address, member.tags
