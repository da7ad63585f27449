"""A headcount: whether others have died, or this node is cut off together with a few neighbours.

Before `Watcher` declares a silent member failed without hearing from all of that member's other
watchers, it pings random members and counts the answers. Without that, two nodes behind a flapping
uplink would confirm each other's accusations of the whole cluster, and their verdicts would fail
healthy members when the link is back.
"""

import math
from dataclasses import KW_ONLY, dataclass

from serfd.protocol.context import Context
from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.gossip.prober import Prober
from serfd.protocol.wire.swim_messages import Ack

COUNTED_MAX = 24
"""Random members that are pinged in one headcount."""
ANSWERING_SHARE_MIN = 0.25
"""More than this share must answer. It is well below a half, so that the smaller of two sites
notices the death of the larger one, also if packets are lost."""


@dataclass(eq=False, repr=False)
class Headcount:
    """The latest headcount, which serves all members that are silent at that time."""

    context: Context
    table: MemberTable
    _: KW_ONLY
    acks: AwaitedAcks
    prober: Prober

    def __post_init__(self) -> None:
        self._pings = self.acks.open_pings("counted members", COUNTED_MAX, self._acked)
        self._began_at = -math.inf
        self._asked = 0
        self.answered: list[Peer] = []
        """The members that have answered, the fastest first."""

    def is_enough(self, *, since: float) -> bool:
        """Whether a headcount has begun since then, and enough members have answered it."""
        # This node counts on both sides, as a member that was asked and has answered.
        return self._began_at >= since and len(self.answered) + 1 > ANSWERING_SHARE_MIN * (
            self._asked + 1
        )

    def take(self, *, since: float, again_after: float) -> None:
        """Begin a headcount, unless one has begun since then and is at most `again_after` old."""
        now = self.context.now
        if self._began_at >= max(since, now - again_after):
            return
        self._pings.close_all()
        asked = self.table.choose_alive(COUNTED_MAX, self.context.rng)
        self._began_at = now
        self._asked = len(asked)
        self.answered = []
        for peer in asked:
            self.prober.ping(self._pings.open(peer), peer.name, peer.address)

    def _acked(self, peer: Peer, ack: Ack) -> None:
        self._pings.close(ack.seq)
        self.answered.append(peer)
