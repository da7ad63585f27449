"""After a wave of failures, each node repeats the verdicts to two neighbours.

While half of a cluster is dead, half of all gossip is lost, and among many verdicts and survivors
some miss each other. Such a survivor would wait for its next state exchange and then for a whole
suspicion. The neighbours are those that follow by name, so that nobody is left out by chance.
"""

import math
from dataclasses import KW_ONLY, dataclass
from heapq import nsmallest
from itertools import islice

from serfd.base.bounded import BoundedMap
from serfd.protocol.context import Context
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.outbox import PART_OVERHEAD, Outbox
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.wire.packet import PARTS_MAX
from serfd.protocol.wire.swim_messages import Dead, encode

NEIGHBOURS = 2
QUIET = 0.25
"""Seconds without a further failure after which gossip has done what it can."""
WAIT_MAX = 1.0
"""Seconds that a recap waits for that. When 1,500 members die, gossip brings each survivor all but
a few dozen verdicts in this time. The rest come one by one, with hardly a pause, for longer still.
"""
AGE_MAX = 3.0
"""Seconds after which a verdict is not repeated any more: the member may be back."""
RECAPPED_MAX = 4096
"""Verdicts that are repeated; of more, the latest."""


@dataclass(eq=False, repr=False)
class Recap:
    """The failures since the last recap."""

    context: Context
    table: MemberTable
    _: KW_ONLY
    outbox: Outbox
    sender: Sender

    def __post_init__(self) -> None:
        self._failed: BoundedMap[Peer, None] = self.context.sizes.mapping(
            "verdicts to repeat", RECAPPED_MAX
        )
        self._due_by = math.inf

    def add(self, peer: Peer, *, is_wave: bool) -> None:
        """Remember a failed member, and schedule a recap if it is part of a wave.

        Other failures are kept too, because the first ones of a wave are not yet recognized as
        such.
        """
        self._failed.renew(peer, None)
        if is_wave:
            now = self.context.now
            self._due_by = min(self._due_by, now + WAIT_MAX)
            # This moves the timer if it is set already, so each failure postpones the recap.
            self.context.timers.call_at(min(now + QUIET, self._due_by), self._due)

    def _due(self) -> None:
        """Repeat the verdicts that still stand."""
        own = self.table.local.name
        since = self.context.now - AGE_MAX
        verdicts = [
            encode(Dead(peer.incarnation, peer.name, own))
            for peer in self._failed
            if peer.state is State.DEAD and peer.changed_at >= since
        ]
        self._failed.clear()
        self._due_by = math.inf
        if not verdicts:
            return
        others = (peer for peer in self.table if peer.state is State.ALIVE and peer.name != own)
        size = max(map(len, verdicts)) + PART_OVERHEAD
        in_packet = max(1, min(PARTS_MAX, self.outbox.round_budget // size))
        # The names after this node's own come first, and then the order wraps around.
        for peer in nsmallest(NEIGHBOURS, others, key=lambda peer: (peer.name < own, peer.name)):
            rest = iter(verdicts)
            while parts := tuple(islice(rest, in_packet)):
                self.sender.send(parts, peer.address)
