"""`PassedOn`: finds out what becomes of the events that this member's hook has given up.

The hook of n1 gives up the deploy v1, and n1 goes on to v2. n2 may yet succeed with v1, so n1 keeps
asking about it, until some member has a receipt or none is left to try. Only in the second case
does v1 count as lost. Without asking, n1 would report a loss that is none, or miss a real one.
"""

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from twisted.internet.task import deferLater

from serfd.agent.mailbox import MAILBOX_SIZE
from serfd.events import MemberEvent, UserEvent
from serfd.plugin_host.once.ledger import PAUSE, Poll
from serfd.plugin_host.once.poller import Poller
from serfd.system.tasks import Tasks


@dataclass(eq=False, repr=False)
class PassedOn:
    """Finds out whether other members handle the events that this one has given up.

    It checks on one event at a time, beside the delivery of the later ones.
    """

    _poller: Poller
    _reactor: Any

    def __post_init__(self) -> None:
        self._events: deque[tuple[MemberEvent | UserEvent, Callable[[Poll], None]]] = deque()
        self._following = Tasks()

    def __len__(self) -> int:
        return len(self._events)

    def __iter__(self) -> Iterator[MemberEvent | UserEvent]:
        return (event for event, _ in self._events)

    def add(self, event: MemberEvent | UserEvent, ended: Callable[[Poll], None]) -> bool:
        """Call `ended` when a member has handled the event, or none is left to try it.

        Returns False, and does nothing, if `MAILBOX_SIZE` events are being followed already.
        """
        if len(self._events) >= MAILBOX_SIZE:
            return False
        self._events.append((event, ended))
        if len(self._events) == 1:
            _ = self._following.start(self._follow(), "Following an event that was passed on")
        return True

    def clear(self) -> None:
        """Stop following the events."""
        self._following.cancel()
        self._events.clear()

    async def _follow(self) -> None:
        await deferLater(self._reactor, PAUSE)  # gossip may not have reached the others yet
        while self._events:
            event, ended = self._events[0]
            poll = await self._poller.check(event)
            if poll.open_items and poll.must_wait:
                await deferLater(self._reactor, PAUSE)
            else:
                self._events.popleft()
                ended(poll)
