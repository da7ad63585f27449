"""`ViewWait`: holds requests to run a job back until this member trusts its list of members.

Members that take turns derive their order from their views. One that has just started or returned
hears requests a moment before it trusts its view, and its refusal would stop the run for all.
"""

from collections.abc import Callable
from typing import Final

from serfd.hooks import Agent, Status, Timer, Trust
from serfd.hooks._bundled import may_act

from .timing import VIEW_WAIT

WAITING_MAX: Final = 64
"""The most calls that are held back; further ones are made at once."""


class ViewWait:
    """Delays calls, in their order, until the view is complete or `VIEW_WAIT` has passed."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._waiting: list[Callable[[], None]] = []
        self._is_closed = False
        self._timer = Timer.in_plugin(agent, self._end)
        agent.on_trust_change(self._trust_changed)

    def call(self, function: Callable[[], None]) -> None:
        """Call a function now, or after the wait. Nothing is called after `close`."""
        if self._is_closed:
            return
        if 0 < len(self._waiting) < WAITING_MAX:
            self._waiting.append(function)
        elif not self._waiting and self._is_completing():
            self._waiting.append(function)
            self._timer.set(VIEW_WAIT)
        else:
            function()

    def close(self) -> None:
        """Drop the calls that wait and all later ones, because the plugin stops."""
        self._is_closed = True
        self._waiting.clear()

    def _is_completing(self) -> bool:
        # Waiting helps while this member is joining, recovering or fetching the list. A member that
        # is alone need not wait: nobody else has heard the request, so it stops no others.
        agent = self._agent
        return may_act.is_completing(agent.trust) and len(agent.members(status=Status.ALIVE)) > 1

    def _trust_changed(self, trust: Trust) -> None:
        if not may_act.is_completing(trust):
            self._end()

    def _end(self) -> None:
        self._timer.cancel()
        waiting, self._waiting = self._waiting, []
        for function in waiting:
            function()
