"""`Replacements`: lets the call for a coalescing event stand for the events that it has replaced.

Say n3 is down while n1 and n2 coalesce the deploys v1 and v2, and run only v2. When n3 is back,
another member replays both to it, and replayed events lack the flag that lets them coalesce. n3
must learn that v2's call covers v1, or it would run v1 last.

Lamport times alone would be a guess: they begin anew after a cold start, and each side of a
partition has its own. So a member vouches for v1 only as a witness: it has received v1 as a
coalescing event, and then v2. A replaceable event may have no witness, so any receipt with its name
and a later Lamport time stands for it.
"""

from collections import deque
from collections.abc import Iterable
from itertools import chain, takewhile

from serfd.base.bounded import BoundedMap
from serfd.events import UserEvent
from serfd.plugin_host.once.change_history import Item, user_item
from serfd.plugin_host.once.messages import ItemQuestion
from serfd.protocol.serf.recent_ring import RING_SIZE

STORED_MAX = 1024
"""A node stores the receipts of this many recent user events, and the newest of as many names."""


class Replacements:
    """Knows the order in which coalescing events have arrived, and the receipts of user events."""

    def __init__(self) -> None:
        self._arrived: deque[Item] = deque(maxlen=RING_SIZE)
        """The latest events that the node has coalesced, in the order of their arrival."""
        self._recent_receipts: deque[Item] = deque(maxlen=STORED_MAX)
        self._newest_by_name: BoundedMap[bytes, Item] = BoundedMap(STORED_MAX)
        """By the hash of a name, the receipt with the latest Lamport time."""
        self.replaceable: set[bytes] = set()
        """The digests of the stored events that the last daemon was still coalescing."""
        self._borrowed: BoundedMap[bytes, None] = BoundedMap(STORED_MAX)
        """The digests of the events of which another member has said that they were replaced."""

    def held(self, event: UserEvent) -> None:
        """Note an event that the node has begun to coalesce."""
        self._arrived.append(user_item(event))

    def restored(self, event: UserEvent) -> None:
        """Note a stored event that the last daemon was still coalescing."""
        item = user_item(event)
        self.replaceable.add(item.digest)
        self._arrived.append(item)

    def settled(self, receipt: Item) -> list[Item]:
        """Note the receipt of a user event, and return the events that this one has replaced."""
        if receipt.ltime is None:
            return []
        self._recent_receipts.append(receipt)
        # The events that arrived before this one. If it has not arrived here as a coalescing event,
        # that is all of them, but then this node is no witness, and nothing is replaced.
        before = list(takewhile(lambda item: item.digest != receipt.digest, self._arrived))
        has_arrived = len(before) < len(self._arrived)
        if has_arrived:
            # The receipt lacks a name if the member that made the call knew only a replay.
            receipt.name = self._arrived[len(before)].name
        if receipt.name is not None and receipt.ltime > _ltime(
            self._newest_by_name.get(receipt.name)
        ):
            self._newest_by_name.renew(receipt.name, receipt)
        same = (item for item in before if has_arrived and item.name == receipt.name)
        replaced = [item for item in same if _ltime(item) < receipt.ltime]
        for item in replaced:
            self._arrived.remove(item)
        return replaced

    def receipt_for(self, asked: ItemQuestion) -> Item | None:
        """Return the receipt that stands for a replaceable event about which a member asks."""
        if not asked.is_replaceable or asked.name is None or asked.ltime is None:
            return None
        newest = self._newest_by_name.get(asked.name)
        return newest if _ltime(newest) > asked.ltime else None

    def set_borrowed(self, receipt: Item) -> None:
        """Note that a receipt is that of a newer event, which this node may never have seen."""
        self._borrowed[receipt.digest] = None

    def is_borrowed(self, receipt: Item) -> bool:
        """Return whether a receipt is that of a newer event, which has replaced this one."""
        if receipt.digest in self._borrowed:
            return True
        # A borrowed receipt has the number of the newer event's call, and the same name.
        same = (
            other
            for other in self._recent_receipts
            if other.call == receipt.call and other.name == receipt.name
        )
        return receipt.name is not None and any(_ltime(other) > _ltime(receipt) for other in same)

    def receipts(self) -> Iterable[Item]:
        """Return the receipts that should outlast a restart."""
        return dict.fromkeys(chain(self._newest_by_name.values(), self._recent_receipts))


def _ltime(item: Item | None) -> int:
    return -1 if item is None or item.ltime is None else item.ltime
