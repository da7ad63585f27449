"""A flood of user events in a cluster so small that their sender reaches every member itself.

Gossip would bring each member seven copies, in any order. Here the sender sends the events to all,
in order, and every node sends spare copies to the members that follow it by address. So each member
gets four copies, over different links.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import cycle, islice

from serfd.base.bounded import BoundedMap
from serfd.base.limits import Bucket
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.member_table import MemberTable

RATE = 100.0
BURST = 32.0
"""User events, per second and in one moment, beyond which they are a flood."""
SPARE_COPIES = 3
"""How many of the members that follow this node by address get a spare copy of each event."""
LOSSY_FOR = 30.0
"""Seconds after a lost packet in which there are twice as many spare copies."""
INTERVAL = 0.02
"""Seconds between two rounds."""
OWN_PER_ROUND = 18
"""This node's own events in one round. At this pace, a member has half a second to fetch a lost
event before it is too old."""
RELAYED_MAX = 256
"""Events of others in one round; further ones are gossiped as usual."""


@dataclass(eq=False, repr=False)
class Flood:
    """The events that wait for the next round."""

    context: Context
    table: MemberTable
    round_due: Callable[[], None]
    """A timer calls it, and it must send what `take_round` returns."""

    def __post_init__(self) -> None:
        self._bucket = Bucket(RATE, BURST)
        self._ends_at = self._round_sent_at = -math.inf
        self._own: list[bytes] = []
        self._relayed: list[bytes] = []
        self.recent: BoundedMap[bytes, None] = self.context.sizes.mapping(
            "flooded events", RELAYED_MAX
        )
        """The latest events, whose copies need not be decoded."""

    def __len__(self) -> int:
        return len(self._own) + len(self._relayed)

    def takes(self, message: bytes, *, is_own: bool) -> bool:
        """Count an event. Return whether it is part of a flood, and will be sent from here."""
        now = self.context.now
        if not self._bucket.take(now):
            # The flood lasts until the bucket has had time to fill up again.
            self._ends_at = now + BURST / RATE
        if now >= self._ends_at or len(self._relayed) >= RELAYED_MAX:
            return False
        (self._own if is_own else self._relayed).append(message)
        self.recent[message] = None
        if not self.context.timers.is_set(self.round_due):
            self.context.timers.call_at(max(now, self._round_sent_at + INTERVAL), self.round_due)
        return True

    def take_round(self, lost_at: float) -> Iterator[tuple[list[bytes], list[Address]]]:
        """Take the messages of one round, each batch with the addresses that get it.

        `lost_at`: when a packet of this node was last known to be lost.
        """
        # A round that is a little late does not delay the next.
        self._round_sent_at = max(self._round_sent_at + INTERVAL, self.context.now - INTERVAL / 2)
        own, self._own = self._own[:OWN_PER_ROUND], self._own[OWN_PER_ROUND:]
        relayed, self._relayed = self._relayed, []
        if self._own:
            self.context.timers.call_at(self._round_sent_at + INTERVAL, self.round_due)
        here = self.table.local.address
        others = {peer.address for peer in self.table if peer.is_present} - {here}
        # The other members by address, beginning after this node and wrapping around.
        ring = sorted(others, key=lambda address: (address < here, address))
        copies = SPARE_COPIES * (2 if self.context.now < lost_at + LOSSY_FOR else 1)
        # This node's own events go to everybody. Spare copies of all events go to the first members
        # of the ring; if there are too few members, some get several.
        yield own, ring
        yield own + relayed, list(islice(cycle(ring), copies))
