"""How many streams peers have open, and how many bytes these hold.

Each accepted stream needs one of a limited number of places, and may be closed to give way to
another. Places and bytes both have a limit for all hosts together, and a smaller share for each
host: with the total alone, one host could keep all others out.
"""

from collections import Counter, OrderedDict
from collections.abc import Iterable
from typing import Protocol

from serfd.base.limits import HostShares, network_of
from serfd.protocol.effects import Address, StreamId

ACCEPTED_MAX = 512
"""Streams that peers may have open. Real agents allow 127, too few for several hundred nodes that
start at the same moment with the same seed."""
ACCEPTED_SHARE = 384
"""Of these, the ones that one host may have; several hundred nodes may share one address."""
SILENT = 1.0
"""Seconds without a byte after which a stream gives way to a new one if no place is free."""
GREEDY = 16
"""A host with this many places loses one, silent or not, to a host that has none."""

ALWAYS_HELD_MAX = 256 << 10
"""Bytes that each stream may hold, regardless of the others."""
HELD_MAX = 128 << 20
"""Bytes that all streams may hold together, as they arrived or decompressed, including states that
wait to be merged. Beyond that, streams of the network and host that hold most are closed."""
HELD_SHARE = 48 << 20
"""Of these, the bytes from one host; no peer's state is half as long."""


class StreamPlaces:
    """The streams that peers have opened, in the order of their silence, the longest first."""

    __slots__ = ("_open", "_shares")

    def __init__(self) -> None:
        self._shares = HostShares(ACCEPTED_MAX, ACCEPTED_SHARE)
        self._open: OrderedDict[StreamId, tuple[str, float]] = OrderedDict()
        """By stream: the host, and when it last sent something."""

    def __len__(self) -> int:
        return len(self._open)

    def giving_way(self, host: str, now: float) -> StreamId | None:
        """Return the stream that must give way so that `host` gets a place.

        That is the stream that has been silent for longest. If no stream is silent, and `host` has
        no place, it is a stream of the host with most places. None: there is a place, or no stream
        must give way. Once a host or its network has its share, only streams within it give way.
        """
        if self._shares.refusal(host) is None:
            return None
        for stream, (owner, heard_at) in self._open.items():
            if now - heard_at < SILENT:
                break
            if self._shares.frees_slot(owner, host):
                return stream
        greedy, places = self._shares.largest()
        if self._shares.held_by(host) or places < GREEDY:
            return None
        for stream, (owner, _) in self._open.items():
            if owner == greedy and self._shares.frees_slot(owner, host):
                return stream
        return None

    def take(self, stream: StreamId, host: str, now: float) -> str | None:
        """Give the stream a place. Return None, or why it does not get one."""
        refusal = self._shares.refusal(host)
        if refusal is None:
            self._shares.take(host)
            self._open[stream] = (host, now)
        return refusal

    def heard(self, stream: StreamId, now: float) -> None:
        """Note that bytes arrived on a stream; ignored if the stream has no place."""
        if stream in self._open:
            self._open[stream] = (self._open[stream][0], now)
            self._open.move_to_end(stream)

    def give_back(self, stream: StreamId) -> None:
        """Note that a stream has ended; ignored if the stream has no place."""
        if stream in self._open:
            host, _ = self._open.pop(stream)
            self._shares.give_back(host)


class OpenStream(Protocol):
    peer: Address
    held: int
    """Bytes that it holds."""


class HeldBytes:
    """Bytes that have arrived on streams and are still in memory."""

    __slots__ = ("_by_host", "total")

    def __init__(self) -> None:
        self._by_host: Counter[str] = Counter()
        self.total = 0
        """Bytes from all hosts."""

    def change(self, host: str, by: int) -> None:
        """Add bytes from a host, or remove them if `by` is negative."""
        self.total += by
        self._by_host[host] += by
        if not self._by_host[host]:
            del self._by_host[host]

    def giving_way[AnyStream: OpenStream](
        self, stream: AnyStream, streams: Iterable[AnyStream]
    ) -> AnyStream:
        """Return the stream to close because `stream`, one of `streams`, exceeds a limit."""
        host = stream.peer.host
        if self._by_host[host] > HELD_SHARE:
            return stream
        networks: Counter[str] = Counter()
        for owner, held in self._by_host.items():
            networks[network_of(owner)] += held

        def greed(one: AnyStream) -> tuple[int, int, int]:
            owner = one.peer.host
            return networks[network_of(owner)], self._by_host[owner], one.held

        # The network that holds most loses a stream: the largest of its host that holds most, or
        # `stream` itself if that is its host.
        greediest = max(streams, key=greed)
        return stream if greediest.peer.host == host else greediest

    def refusal(self, host: str, size: int) -> str | None:
        """Why a stream must be closed when one of this host holds `size` bytes, or None."""
        if size <= ALWAYS_HELD_MAX:
            return None
        if self._by_host[host] > HELD_SHARE:
            return f"the streams of one host hold over {HELD_SHARE} bytes"
        if self.total > HELD_MAX:
            return f"all streams hold over {HELD_MAX} bytes"
        return None
