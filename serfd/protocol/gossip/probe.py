"""One probe round: ping, indirect pings, ping over TCP, verdict (SWIM 3.1; spec/gossip 6)."""

from msgspec import Struct

from serfd.protocol.effects import Address
from serfd.protocol.gossip.peer import Peer


class Probe:
    """The probe of one member."""

    __slots__ = (
        "deadline", "incarnation", "nacks", "nacks_expected", "peer", "reached_by_stream", "seq",
        "started",
    )  # fmt: skip

    def __init__(self, peer: Peer, seq: int, now: float, interval: float) -> None:
        """`interval`: seconds for the whole round, already scaled by local health."""
        self.peer = peer
        self.seq = seq
        self.incarnation = peer.incarnation
        """The incarnation that is suspected if there is no answer; a later one is not accused."""
        self.started = now
        self.deadline = now + interval
        self.nacks_expected = 0
        """Relaying members that send a nack if the probed member does not answer them either."""
        self.nacks = 0
        self.reached_by_stream = False
        """Whether it answered over TCP: it is alive, although packets do not get through."""

    @property
    def blame(self) -> int:
        """How much worse this node's health is after the probe failed (Lifeguard section IV.A).

        Missing nacks indicate that this node does not hear other members; if none were expected, it
        is 1.
        """
        if self.nacks_expected:
            return max(0, self.nacks_expected - self.nacks)
        return 1


class RelayedPing(Struct, eq=False):
    """A ping on behalf of another node, to which the answer is relayed."""

    asker: Address
    asker_seq: int
    nack: bool
    """Whether the asker is still to get a nack if there is no answer."""
    deadline: float
    """Until when an answer is relayed; monotonic seconds."""
    host: str
    """The host that sent the request; the relay counts towards its share."""
    with_gossip: bool
    """Whether the asker is a member, so that gossip may be added to the answer."""
