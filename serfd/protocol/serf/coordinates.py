"""Network coordinates: how far apart two members are, estimated from the round trips of probes.

A coordinate is a point in a space of eight dimensions and a height, which stands for the link
between the member and the network. Each round trip pulls this node's coordinate a little towards
the other member's, or pushes it away. Vivaldi, SIGCOMM 2004; spec/serf 14.
"""

from collections import deque
from math import dist, fsum, hypot, inf
from operator import add, sub
from random import Random
from typing import Any, NamedTuple

from serfd.base.bounded import BoundedMap
from serfd.base.errors import WireError
from serfd.base.limits import MEMBERS_MAX
from serfd.protocol.wire.gomsgpack import pack, unpack

DIMENSIONS = 8
ERROR_MAX = 1.5
"""How uncertain a coordinate can be; a new one starts with this error."""
CE = 0.25
"""The largest share of a newly measured error that one round trip adopts."""
CC = 0.25
"""The largest share of an error in distance that one round trip corrects."""
ADJUSTMENT_WINDOW = 20
"""Round trips whose mean makes the adjustment."""
LATENCY_FILTER_SIZE = 3
"""Round trips to one member whose median is used."""
GRAVITY_RHO = 150.0
"""Seconds from the origin at which gravity pulls by one second."""
HEIGHT_MIN = 10.0e-6
"""Seconds: the least height."""
ZERO_THRESHOLD = 1.0e-6
"""The least divisor; two points that are closer, in seconds, count as the same place."""
RTT_MAX = 10.0
"""Seconds; a longer round trip says nothing about the network."""
RADIUS_MAX = 2 * GRAVITY_RHO**2
"""Seconds from the origin. Farther out, gravity pulls so hard that a coordinate flies past the
origin and lands even farther out, so a coordinate out there is forged."""
PING_VERSION = 1

_NANOSECONDS = 1_000_000_000


class Coordinate(NamedTuple):
    """A place in the network; all fields but `error` are in seconds."""

    vec: tuple[float, ...]
    """`DIMENSIONS` numbers; a peer may send any number of them, which `update` checks."""
    error: float
    """How uncertain the coordinate is, from 0 to `ERROR_MAX`."""
    adjustment: float
    """By how much round trips exceed what `vec` and `height` predict; may be negative."""
    height: float
    """The distance from the member to the network."""


ORIGIN = Coordinate((0.0,) * DIMENSIONS, ERROR_MAX, 0.0, HEIGHT_MIN)
"""The coordinate of a node that has just started."""


def distance(a: Coordinate, b: Coordinate) -> float:
    """Return the expected round trip, in seconds cut to whole nanoseconds (spec/serf 14).

    Both must be coordinates that a `CoordinateClient` holds; others may be infinitely far apart.
    """
    raw = _raw_distance(a, b)
    adjusted = raw + a.adjustment + b.adjustment
    # Seconds and nanoseconds are added as Go does it, which decides how the sum is rounded.
    nanos = int((adjusted if adjusted > 0 else raw) * _NANOSECONDS)
    seconds, fraction = divmod(nanos, _NANOSECONDS)
    return seconds + fraction / _NANOSECONDS


def encode(coordinate: Coordinate) -> bytes:
    """Return the payload of an ack that carries this coordinate (spec/gossip 6.4)."""
    return b"\x01" + pack(
        {
            b"Adjustment": coordinate.adjustment,
            b"Error": coordinate.error,
            b"Height": coordinate.height,
            b"Vec": coordinate.vec,
        }
    )


def decode(payload: bytes) -> Coordinate | None:
    """Return the coordinate in the payload of an ack, or None if the member keeps none.

    Raises WireError if the payload is malformed. `CoordinateClient.update` checks the values, and
    how many dimensions there are.
    """
    if not payload:
        return None
    if payload[0] != PING_VERSION:
        raise WireError(f"Unsupported ping version: {payload[0]}")
    try:
        fields = unpack(payload[1:], "coordinate")
        vec = fields.get(b"Vec")
        if vec is not None and type(vec) is not list:
            raise WireError(f"coordinate: Vec is a {type(vec).__name__}, not a list")
        return Coordinate(
            tuple(
                [
                    component if type(component) is float else _number(component, "Vec")
                    for component in vec or ()
                ]
            ),
            _number(fields.get(b"Error"), "Error"),
            _number(fields.get(b"Adjustment"), "Adjustment"),
            _number(fields.get(b"Height"), "Height"),
        )
    except WireError as error:
        raise WireError(f"Failed to decode coordinate from ping: {error}") from None


class _Neighbour(NamedTuple):
    """A member that this node has probed."""

    coordinate: Coordinate
    rtts: tuple[float, ...]
    """Its latest round trips, in seconds."""


class CoordinateClient:
    """This node's coordinate, and those of the members it has probed."""

    __slots__ = (
        "_neighbours", "_own_name", "_rng", "_samples", "own",
        "resets",
    )  # fmt: skip

    def __init__(self, own_name: str, rng: Random) -> None:
        self._own_name = own_name
        self._rng = rng
        self._neighbours: BoundedMap[str, _Neighbour] = BoundedMap(MEMBERS_MAX)
        """Of too many, the one probed first is forgotten."""
        self._samples: deque[float] = deque(maxlen=ADJUSTMENT_WINDOW)
        self.own = ORIGIN
        """This node's coordinate; only `update` changes it."""
        self.resets = 0
        """How often this node's coordinate became invalid and was reset."""

    def get(self, node: str) -> Coordinate | None:
        """Return the coordinate of a member, or None if it was never probed."""
        if node == self._own_name:
            return self.own
        neighbour = self._neighbours.get(node)
        return neighbour.coordinate if neighbour is not None else None

    def forget(self, node: str) -> None:
        self._neighbours.pop(node, None)

    def update(self, node: str, other: Coordinate, rtt: float) -> str | None:
        """Learn from a round trip of `rtt` seconds to a member at `other` (spec/serf 14).

        Return why the round trip or the coordinate is implausible; then nothing changes.
        """
        reason = _fault(other, rtt)
        if reason is not None:
            return reason
        rtt = self._filter_latency(node, other, rtt)
        self._move(other, rtt)
        self._adjust(other, rtt)
        self._apply_gravity()
        if not _is_plausible(self.own):
            self.own = ORIGIN
            self.resets += 1
        return None

    def _filter_latency(self, node: str, other: Coordinate, rtt: float) -> float:
        """Remember a round trip to a member and return the median of the latest ones."""
        neighbour = self._neighbours.get(node)
        earlier = () if neighbour is None else neighbour.rtts[1 - LATENCY_FILTER_SIZE :]
        rtts = (*earlier, rtt)
        self._neighbours[node] = _Neighbour(other, rtts)
        return sorted(rtts)[len(rtts) // 2]

    def _move(self, other: Coordinate, rtt: float) -> None:
        """Vivaldi's step: move so as to predict `rtt` better, and update the error."""
        own = self.own
        rtt = max(rtt, ZERO_THRESHOLD)
        expected = distance(own, other)
        relative_error = abs(expected - rtt) / rtt
        weight = own.error / max(own.error + other.error, ZERO_THRESHOLD)
        error = min(CE * weight * relative_error + own.error * (1 - CE * weight), ERROR_MAX)
        vec, height = self._pushed(CC * weight * (rtt - expected), other)
        self.own = Coordinate(vec, error, own.adjustment, height)

    def _adjust(self, other: Coordinate, rtt: float) -> None:
        """Update the adjustment: half of the mean by which recent round trips were mispredicted."""
        own = self.own
        self._samples.append(rtt - _raw_distance(own, other))
        adjustment = fsum(self._samples) / (2 * ADJUSTMENT_WINDOW)
        self.own = Coordinate(own.vec, own.error, adjustment, own.height)

    def _apply_gravity(self) -> None:
        """Pull towards the origin; otherwise all coordinates of a cluster would drift away."""
        own = self.own
        vec, height = self._pushed(-((distance(ORIGIN, own) / GRAVITY_RHO) ** 2), ORIGIN)
        self.own = Coordinate(vec, own.error, own.adjustment, height)

    def _pushed(self, force: float, other: Coordinate) -> tuple[tuple[float, ...], float]:
        """Return this node's vector and height after a move of `force` seconds from `other`."""
        vec, _, _, height = self.own
        separation = dist(vec, other.vec)
        if separation > ZERO_THRESHOLD:
            step = [part / separation * force for part in map(sub, vec, other.vec, strict=True)]
            height = max((height + other.height) * force / separation + height, HEIGHT_MIN)
        else:
            step = [part * force for part in self._random_direction()]
        return tuple(map(add, vec, step, strict=True)), height

    def _random_direction(self) -> list[float]:
        """Return a unit vector: the direction in which to leave a member at the same place."""
        vec = [self._rng.random() - 0.5 for _ in range(DIMENSIONS)]
        length = hypot(*vec)
        if length > ZERO_THRESHOLD:
            return [component / length for component in vec]
        return [1.0] + [0.0] * (DIMENSIONS - 1)


def _fault(other: Coordinate, rtt: float) -> str | None:
    """Return why a coordinate or a round trip is implausible, in Serf's words, or None."""
    if len(other.vec) != DIMENSIONS:
        return "dimensions aren't compatible"
    if not _is_plausible(other):
        return "coordinate is invalid"
    if not 0 <= rtt <= RTT_MAX:
        return (
            f"round trip time not in valid range, duration {rtt:.9g}s is not a positive value"
            f" less than {RTT_MAX:g}s "
        )
    return None


def _is_plausible(coordinate: Coordinate) -> bool:
    """Whether `update` can produce such a coordinate; NaN and infinity are not plausible.

    Real agents reject only those two. Other forged numbers could overflow, or throw this node's
    coordinate far out of the space.
    """
    vec, error, adjustment, height = coordinate
    return hypot(*vec) + height + abs(adjustment) <= RADIUS_MAX and 0 <= error < inf and height >= 0


def _raw_distance(a: Coordinate, b: Coordinate) -> float:
    return dist(a.vec, b.vec) + a.height + b.height


def _number(value: Any, key: str) -> float:
    """Return a peer's number; nil is 0. Raises WireError for other types."""
    if type(value) is float or type(value) is int:
        return float(value)
    if value is None:
        return 0.0
    raise WireError(f"coordinate: {key} holds a {type(value).__name__}, not a number")
