"""`Departure`: holds a leave up for the running call, and ends this member's part in the order.

Nobody asks a member that has left. If n2 announced its leave during a deploy, n1 would start that
deploy a second time. And if n2 began `stop-db` afterwards, n1 might have gone on to `start-db`.

So before the announcement, n2 finishes its call, and takes its turns at the events that no other
member would run. From then on it begins no user event, unless no other member has the plugin.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

from twisted.internet.task import deferLater

from serfd.agent.agent import Agent
from serfd.events import MemberEvent, Trust, UserEvent
from serfd.plugin_host.once.member_view import MemberView
from serfd.plugin_host.once.peers import Peers
from serfd.protocol.serf.choices import chosen_among

LOOK_AGAIN = 0.1
"""Seconds between two looks at whether the leave may go on."""

log = logging.getLogger("serfd.hooks.runner")


@dataclass(eq=False, repr=False)
class Departure:
    """Keeps a leave from making another member repeat or overtake a call.

    It does nothing until this member is asked to leave.
    """

    _agent: Agent
    _plugin: str
    _peers: Peers
    _view: MemberView
    running: Callable[[], MemberEvent | UserEvent | None]
    """Returns the event for which the hook or a script runs on this member."""
    queued: Callable[[], Iterable[MemberEvent | UserEvent]]
    """Returns the events that this member is still to begin."""
    _closes_at: float = inf
    """From this time on, no user event begins."""
    _had_rivals: bool = False
    """Whether another member had the plugin when this one went on to announce its leave. If that
    one leaves too, it may still run the events, and nobody can ask it."""

    @property
    def has_begun(self) -> bool:
        """Whether this member is about to leave, or has left."""
        return self._closes_at < inf or self._agent.trust is Trust.LEFT

    @property
    def has_closed(self) -> bool:
        """Whether this member takes no more turns."""
        return self._agent.reactor.seconds() >= self._closes_at or self._agent.trust is Trust.LEFT

    def bars(self, event: MemberEvent | UserEvent) -> bool:
        """Return whether it is too late to begin an event, since the others may pass it."""
        if not (self.has_closed and isinstance(event, UserEvent)):
            return False
        return self._had_rivals or bool(self._rivals())

    async def prepare(self, limit: float, *, outwaits_call: bool) -> None:
        """Wait for at most `limit` seconds; with `outwaits_call`, until the running call ends."""
        reactor = self._agent.reactor
        self._closes_at = reactor.seconds() + limit
        if self._is_in_shared_call():
            log.info("plugin %s: the leave waits for the running call", self._plugin)
        while self._agent.trust is not Trust.LEFT:
            has_time = reactor.seconds() < self._closes_at
            awaits_call = (has_time or outwaits_call) and self._is_in_shared_call()
            if not awaits_call and not (has_time and self._has_own_events()):
                break
            await deferLater(reactor, LOOK_AGAIN)
        self._closes_at = -inf
        self._had_rivals = bool(self._rivals())

    def _rivals(self) -> set[str]:
        return self._peers.with_plugin(self._view.others())

    def _is_in_shared_call(self) -> bool:
        """Whether another member would repeat the running call."""
        event = self.running()
        return event is not None and self._is_for_any(event, self._rivals())

    def _has_own_events(self) -> bool:
        """Whether a user event waits that the leave would bar, and that has no successor."""
        if not self._rivals():
            return False
        successors = self._peers.successors(self._view.others())
        events = (event for event in self.queued() if isinstance(event, UserEvent))
        return not all(self._is_for_any(event, successors) for event in events)

    def _is_for_any(self, event: MemberEvent | UserEvent, names: set[str]) -> bool:
        if isinstance(event, UserEvent) and event.envelope:
            return not names.isdisjoint(chosen_among(self._agent.members(), event.envelope))
        return bool(names)
