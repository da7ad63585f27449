"""`Yielding`: lets a reporter that cannot reach the receiver find a member that can.

The reporter itself asks, between two attempts, and stops posting only if a member says yes. So
while the receiver is down for all members, the reporter stays the same, and nothing is posted
twice when the receiver returns. A receiver may also refuse only one member, for example by its
address. So a reporter whose posts of problems keep failing yields too, and retries after a minute.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from types import NoneType

from serfd.hooks import Agent, Topic
from serfd.hooks._bundled import answer_time

from .posting import Poster
from .timing import CONNECT_TIME

_REACHES = Topic("reaches", NoneType, bool)
"""Asks a member whether it can connect to the receiver now, and was not refused lately."""


@dataclass(eq=False, repr=False)
class Yielding:
    """Asks and answers whether a member can reach the receiver. Create it in `start`."""

    agent: Agent
    poster: Poster

    def __post_init__(self) -> None:
        self.on_offer: Callable[[bool], object] = lambda _: None
        """Is called when this node has told a reporter that it can reach the receiver. The argument
        says whether it could not when it was last asked."""
        self._was_unanswered = False
        self.agent.answer(_REACHES, self._answer)

    async def successor(self, members: Sequence[str]) -> str:
        """Return the first of these members that reaches the receiver, if this node does not.

        The result is empty if this node gets through, or if none of them does.
        """
        if not members or await self._gets_through():
            return ""
        ask = self.agent.ask
        timeout = CONNECT_TIME + answer_time(self.agent, members)
        questions = [(name, ask(name, _REACHES, None, timeout=timeout)) for name in members]
        for name, question in questions:
            if await question is True:
                # This node will not retry now, so list its failure in `serfctl status` at once.
                self.poster.report_unreachable()
                return name
        return ""

    async def _answer(self, member: str, _: None) -> bool:
        # A node that does not trust its list of members does not offer to take over.
        if not self.agent.trust:
            return False
        can_connect = await self._gets_through()
        if can_connect:
            self.on_offer(self._was_unanswered)
        self._was_unanswered = not can_connect and self.poster.is_unanswered
        return can_connect

    async def _gets_through(self) -> bool:
        return not self.poster.keeps_failing_to_reconcile and await self.poster.can_connect()
