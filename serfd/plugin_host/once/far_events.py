"""`FarEvents`: remembers which user events may have come from across a partition.

The other side may have handled such an event long ago, and its members may still count as failed
here. So a claim asks those members too, and the event's Lamport time does not prove its order.
"""

from serfd.base.bounded import BoundedMap
from serfd.protocol.serf.recent_ring import RING_SIZE


class FarEvents:
    """The digests of the latest user events that no living member has gossiped to this one."""

    def __init__(self) -> None:
        self._from_state_exchange: BoundedMap[bytes, None] = BoundedMap(RING_SIZE)
        self._from_failed: BoundedMap[bytes, None] = BoundedMap(RING_SIZE)

    def __contains__(self, digest: bytes) -> bool:
        """Return whether an event may be from across a partition."""
        return digest in self._from_state_exchange or digest in self._from_failed

    def add(self, digest: bytes) -> None:
        """Note an event that a state exchange has brought, or that the last daemon has noted."""
        self._from_state_exchange[digest] = None

    def add_from_failed(self, digest: bytes) -> None:
        """Note an event that a member has gossiped, here or elsewhere, while listed as failed."""
        self._from_failed[digest] = None

    def is_from_failed(self, digest: bytes) -> bool:
        """Return whether a failed member has gossiped an event. Askers are told of that."""
        return digest in self._from_failed
