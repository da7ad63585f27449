"""Packets that are sent: encrypted, measured, and filled up with gossip."""

from dataclasses import dataclass

from serfd.protocol.context import Context
from serfd.protocol.effects import Address, SendPacket
from serfd.protocol.gossip.outbox import Outbox
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.swim_messages import USER_HEAD

DATAGRAM_MAX = 65_507
"""Bytes that UDP carries over IPv4; a socket refuses a longer packet."""
CRC_PROTOCOL = 5
"""The gossip protocol version from which a peer understands checksums (spec/gossip 3.3)."""


@dataclass(eq=False, repr=False)
class Sender:
    """Sends packets of gossip, and other packets with or without gossip beside their own parts."""

    context: Context
    codec: PacketCodec
    outbox: Outbox

    def __post_init__(self) -> None:
        self.oversized = 0
        """Packets that were not sent because they were longer than any datagram."""

    def send(
        self,
        parts: tuple[bytes, ...],
        to: Address,
        *,
        crc: bool = False,
        with_gossip: bool = False,
    ) -> None:
        """Send one packet. `with_gossip`: fill it up with waiting messages."""
        if with_gossip and len(self.outbox):
            parts = (*parts, *self.outbox.fill_beside(parts, to))
        data = self.codec.seal(parts, crc=crc, nonce=self.context.nonce)
        if len(data) > DATAGRAM_MAX:
            self.oversized += 1
            self.context.log.warn_limited(
                "oversized",
                "A packet of %d bytes for %s was not sent, UDP carries at most %d",
                len(data),
                to,
                DATAGRAM_MAX,
            )
            return
        self.context.effects.append(SendPacket(data, to))
        self.context.metrics.count("memberlist.udp.sent", len(data))

    def send_gossip(self, peer: Peer) -> None:
        """Send a member one packet of a gossip round, if any message is for it."""
        to = peer.address
        parts = self.outbox.fill_round(to)
        if parts:
            self.send(tuple(parts), to, crc=takes_crc(peer))

    def send_user(self, payload: bytes, to: Address) -> None:
        """Send a single message of the Serf layer directly to an address."""
        self.send((USER_HEAD + payload,), to)


def takes_crc(peer: Peer) -> bool:
    return peer.protocol_max >= CRC_PROTOCOL
