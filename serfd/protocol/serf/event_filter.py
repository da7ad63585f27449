"""`EventFilter`: decides whether a user event for chosen members is for this node (spec/serf 8)."""

from collections import deque
from collections.abc import Callable

from serfd.base.text import shown
from serfd.events import UserEvent
from serfd.protocol.context import Context
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.serf.choices import choice_in
from serfd.protocol.serf.members import tags_of
from serfd.protocol.serf.patterns import CompileBudget, is_word
from serfd.protocol.serf.recent_ring import RING_SIZE
from serfd.protocol.wire.gomsgpack import as_bytes

BURSTS = 20
"""The budget for patterns, in those of queries: room for a replay with a new one in each event."""


class EventFilter:
    """Decides once, by the node's name and its tags when the event arrives."""

    def __init__(self, context: Context, memberlist: Memberlist) -> None:
        self._context = context
        self._memberlist = memberlist
        self._budget = CompileBudget(bursts=BURSTS)
        self.decisions: dict[bytes, bool] = context.sizes.mapping("chosen events", RING_SIZE)
        """By digest, whether this node was chosen. A handler may change the tags afterwards."""
        self.turned_away: deque[UserEvent] = deque(maxlen=RING_SIZE)
        self.notify_turned_away: Callable[[UserEvent], None] | None = None
        """Gets each event that is for other members only, by a `Notify`."""

    def admits(self, event: UserEvent, digest: bytes) -> bool:
        """Return whether an event with an envelope is for this node."""
        if digest not in self.decisions:
            self.decisions[digest] = self._is_chosen(event)
            if not self.decisions[digest]:
                self.turned_away.append(event)
                self._context.notify(self.notify_turned_away, event)
        return self.decisions[digest]

    def take_chosen_late(self) -> list[UserEvent]:
        """Remove from `turned_away` the events that the present tags admit, and return them."""
        events = list(filter(self._is_chosen, self.turned_away))
        for event in events:
            self.turned_away.remove(event)
        return events

    def _is_chosen(self, event: UserEvent) -> bool:
        local = self._memberlist.local
        try:
            choice = choice_in(event.envelope)
            if not all(map(self._may_compile, choice.tags.values())):
                raise ValueError("too many patterns were compiled just now")
            return choice.has(local.name, tags_of(local.meta))
        except ValueError as error:
            line = "Not handling the user event %s: %s"
            self._context.log.warn_limited("choice", line, shown(event.name), error)
            return False

    def _may_compile(self, pattern: str) -> bool:
        # Events have no sender, so all share one budget. Words are free: no flood keeps them out.
        return is_word(pattern) or self._budget.pay(as_bytes(pattern), "", self._context.now)
