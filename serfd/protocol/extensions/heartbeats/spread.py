"""Which members should watch a node: those that are least likely to die with it, or together."""

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import lru_cache

from serfd.base.address import unmap_ipv4
from serfd.protocol.gossip.peer import IPV4_SIZE, Peer

SAME_MACHINE = 6
SAME_ZONE = 3
SAME_DISTANCE = 2
SAME_NETWORK = 1
"""How much each sign that two nodes would fail together adds to their `closeness`. If both state a
zone, that replaces the signs of similar round trips (`SAME_DISTANCE`) and of a common network."""
NETWORK_SIZE_V4 = 3
NETWORK_SIZE_V6 = 8
"""Bytes that the addresses of one network have in common."""
ROUND_TRIP_NOISE = 0.002
"""Seconds by which round trips within one site differ."""
AMONG_WATCHERS = 2
"""Closeness to another watcher counts this many times as much as closeness to the member. So of
two sites each gets a watcher, and the member is watched on both sides of a split."""


@dataclass(eq=False, repr=False)
class Place:
    """Where a node is, as far as this node can tell."""

    peer: Peer
    zone: str = ""
    """The failure domain that the node states, if any."""
    round_trip: float = math.inf
    """The fewest seconds in which it has answered this node."""

    def closeness(self, other: Place) -> int:
        """How likely the two are to die together; 0 if nothing suggests it."""
        here, our_network = _locate(self.peer.addr)
        there, their_network = _locate(other.peer.addr)
        signs = SAME_MACHINE if here == there else 0
        if self.zone and other.zone:
            return signs + SAME_ZONE if self.zone == other.zone else signs
        if our_network == their_network:
            signs += SAME_NETWORK
        ours = self.round_trip
        theirs = other.round_trip
        # Round trips within a factor of two of each other suggest one site.
        if ours <= 2 * theirs + ROUND_TRIP_NOISE and theirs <= 2 * ours + ROUND_TRIP_NOISE:
            signs += SAME_DISTANCE
        return signs


def spread(
    member: Place, places: Sequence[Place], count: int, *, last_resort: Collection[Peer] = ()
) -> list[Peer]:
    """Choose `count` nodes, each as far as possible from the member and those chosen before it.

    Of equal ones, the first in `places` wins. Nodes in `last_resort`, which are slow or keep
    failing, are chosen only when no other is left.
    """
    risks = {place: member.closeness(place) for place in places}
    chosen: list[Peer] = []
    while risks and len(chosen) < count:
        best = min(risks, key=lambda place: (place.peer in last_resort, risks[place]))
        chosen.append(best.peer)
        del risks[best]
        for place in risks:
            risks[place] += AMONG_WATCHERS * best.closeness(place)
    return chosen


@lru_cache(maxsize=64)
def _locate(addr: bytes) -> tuple[bytes, bytes]:
    """Return an address, IPv4 in IPv4 form, and the part of it that names its network."""
    addr = unmap_ipv4(addr)
    return addr, addr[: NETWORK_SIZE_V4 if len(addr) == IPV4_SIZE else NETWORK_SIZE_V6]
