"""Round-trip times: coordinates travel with pings, and probes measure distances (spec/serf 14)."""

from serfd.base.errors import WireError
from serfd.base.text import shown
from serfd.protocol.context import Context
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.serf.coordinates import Coordinate, CoordinateClient, distance
from serfd.protocol.serf.coordinates import decode as decode_coordinate
from serfd.protocol.serf.coordinates import encode as encode_coordinate

TRACE = 5
"""The log level below DEBUG."""


class RoundTrips:
    """This node's network coordinate, and those of the members it has probed."""

    def __init__(self, context: Context, own_name: str) -> None:
        self._context = context
        self.coordinates = CoordinateClient(own_name, context.rng)
        self._encoded: tuple[Coordinate | None, bytes] = (None, b"")
        """The latest payload. When many members die, a node acks a hundred pings a second."""

    def ack_payload(self) -> bytes:
        """Return this node's coordinate, encoded."""
        own = self.coordinates.own
        if self._encoded[0] is not own:
            self._encoded = own, encode_coordinate(own)
        return self._encoded[1]

    def measured(self, peer: Peer, rtt: float, payload: bytes) -> None:
        """A member acknowledged a ping after `rtt` seconds, with its coordinate as payload."""
        try:
            other = decode_coordinate(payload)
        except WireError as error:
            self._context.log.error_limited(
                "coordinate", "coordinate of %s: %s", shown(peer.name), error
            )
            return
        if other is None:
            return
        before = self.coordinates.own
        why = self.coordinates.update(peer.name, other, rtt)
        if why is not None:
            self._context.metrics.count("serf.coordinate.rejected")
            self._context.log.log(TRACE, "Rejected coordinate from %s: %s", peer.name, why)
            return
        moved = 1e3 * distance(before, self.coordinates.own)
        self._context.metrics.sample("serf.coordinate.adjustment-ms", moved)
        if rtt == 0:
            self._context.metrics.count("serf.coordinate.zero-rtt")
