"""`RecentRing`: recognizes messages that arrive again (spec/serf 8)."""

from collections.abc import Hashable, Iterator

RING_SIZE = 512
"""How far behind the clock a message's Lamport time may be (spec/serf 8, 11)."""
PER_TIME_MAX = 4096
"""Messages of one Lamport time that are remembered; more are dropped. All nodes of a large cluster
may send at the same moment."""
KEPT_SIZE_MAX = 8 << 20
"""Bytes of messages that a ring remembers. A state exchange carries all of them, and a peer accepts
40 MB."""
ITEM_SIZE = 64
"""Bytes that a message costs besides its own, in memory and in a state exchange."""


class RecentRing[ItemT: Hashable]:
    """Messages of the latest 512 Lamport times, one slot for each time (spec/serf 8).

    Long messages may exceed `KEPT_SIZE_MAX` earlier; then the oldest times are forgotten.
    """

    __slots__ = ("_forgotten_up_to", "_size", "_slots")

    def __init__(self) -> None:
        self._slots: list[tuple[int, dict[ItemT, int]] | None] = [None] * RING_SIZE
        """A Lamport time, and its messages with their sizes in bytes."""
        self._size = 0
        self._forgotten_up_to = -1
        """The latest time that was forgotten because of the size."""

    def is_new(self, ltime: int, item: ItemT, clock: int, *, size: int = 0) -> bool:
        """Remember a message. Return whether it is new: neither seen before nor too old.

        `clock`: the current Lamport time. `size`: the bytes of `item`.
        """
        # A forgotten time is too old, too: if its messages were new again, they would circulate
        # forever.
        if (clock > RING_SIZE and ltime < clock - RING_SIZE) or ltime <= self._forgotten_up_to:
            return False
        slot = self._slots[ltime % RING_SIZE]
        if slot is None or slot[0] != ltime:
            self._clear(ltime % RING_SIZE)
            slot = self._slots[ltime % RING_SIZE] = (ltime, {})
        seen = slot[1]
        if item in seen or len(seen) >= PER_TIME_MAX:
            return False
        size += ITEM_SIZE
        seen[item] = size
        self._size += size
        while self._size > KEPT_SIZE_MAX:
            self._forgotten_up_to = min(slot[0] for slot in self._slots if slot is not None)
            self._clear(self._forgotten_up_to % RING_SIZE)
        return True

    def __iter__(self) -> Iterator[tuple[int, list[ItemT]]]:
        """Iterate over the used slots: the time, and its messages in the order seen."""
        for slot in self._slots:
            if slot is not None:
                yield slot[0], list(slot[1])

    def _clear(self, place: int) -> None:
        slot = self._slots[place]
        if slot is not None:
            self._size -= sum(slot[1].values())
            self._slots[place] = None
