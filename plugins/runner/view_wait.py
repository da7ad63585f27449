"""`ViewWait`: holds requests back while this member completes its view.

Members that take turns derive their order from the view. One that has just started or returned
hears requests a moment before it trusts its view, and its refusal would stop the run for all.
"""

from collections.abc import Callable
from typing import Final

from serfd.hooks import Agent, Status, Trust

VIEW_WAIT: Final = 5.0
"""Seconds; less than the other members of a deploy wait for one that has missed the request."""
WAITING_MAX: Final = 64
"""Calls that wait; further ones are made at once."""

_TRANSIENT: Final = (Trust.JOINING, Trust.RECOVERING, Trust.FETCHING)


class ViewWait:
    """Delays calls, in their order, until the view is complete or `VIEW_WAIT` has passed."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._waiting: list[Callable[[], None]] = []
        self._cancel: Callable[[], None] = lambda: None
        agent.on_trust_change(self._trust_changed)

    def call(self, function: Callable[[], None]) -> None:
        """Call a function now, or after the wait. Nothing is called once the plugin has stopped."""
        if 0 < len(self._waiting) < WAITING_MAX:
            self._waiting.append(function)
        elif not self._waiting and self._is_completing():
            self._waiting.append(function)
            self._cancel = self._agent.later(VIEW_WAIT, self._end)
        else:
            function()

    def _is_completing(self) -> bool:
        # A member that is alone is the only one that has heard the request.
        agent = self._agent
        return agent.trust in _TRANSIENT and len(agent.members(status=Status.ALIVE)) > 1

    def _trust_changed(self, trust: Trust) -> None:
        if trust not in _TRANSIENT:
            self._end()

    def _end(self) -> None:
        self._cancel()
        waiting, self._waiting = self._waiting, []
        for function in waiting:
            function()
