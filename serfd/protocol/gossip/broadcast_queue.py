"""Messages to spread: which is next, how often each is sent, and how many fit a packet.

The messages that were sent least often go first (spec/gossip 8.1). They are kept in one sorted list
for each number of transmits, so that a flood of messages does not sort the whole queue for each
packet.
"""

import math
from bisect import bisect_left, insort
from collections.abc import Hashable
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple, TypeAlias

from serfd.protocol.effects import Address

_SortKey: TypeAlias = int
"""A message's sort key: its length in the high bits, and its serial number in the low ones. The
highest is sent first: longer messages, then newer ones. So a queue of thousands compares only
integers, and changes mostly at the end of its lists."""
_NUMBER_BITS = 48
_age = ((1 << _NUMBER_BITS) - 1).__and__
"""Orders sort keys by the time their messages were added, the oldest first."""
_NOBODY: frozenset[Address] = frozenset()
"""Shared by all new messages, because an empty set takes more memory than a rumour."""

MULTIPLIER_MIN = 4
"""The lowest retransmit multiplier. Serf's local profile has 2; with that, a tenth of all messages
miss a member."""
LARGE_CLUSTER = 1000
"""With this many members or more, `retransmit_limit` adds no extra transmits."""
TRACKED_MAX = 64
"""Other members up to which the queue remembers the targets of each message."""

SKIPPED_MAX = 256
"""How many messages that the target already has are skipped before the search for one packet ends.
With a full queue, each ping would otherwise cost milliseconds."""


class Target(NamedTuple):
    """The member that gets a packet, in a small cluster."""

    address: Address
    others: int
    """The number of members that can get packets."""


@dataclass(eq=False, repr=False, slots=True)
class Broadcast:
    """One message that is being spread."""

    message: bytes
    sort_key: _SortKey
    name: str | None
    handle: Hashable | None
    transmits: int = 0
    came_from: frozenset[Address] = _NOBODY
    """Members that have sent it, at most `TRACKED_MAX`: they need not get it."""
    sent_to: frozenset[Address] = _NOBODY
    """The members that have got it since the last time that all had it."""

    def is_for(self, target: Target) -> bool:
        """Whether the target may get it: no member gets it again while others have not got it."""
        if len(self.sent_to) >= target.others:
            self.sent_to = _NOBODY
        return target.address not in self.sent_to


@lru_cache(maxsize=16)
def retransmit_limit(multiplier: int, members: int) -> int:
    """How often a node sends each message: multiplier · (1 + ceil(log10(members + 1))).

    A real agent does not add the 1 (spec/gossip 8.1). Without it, in one of eight runs with nine
    members, one of them misses a leave; and when forty nodes join eighty, a few joins are missed.
    With only one other member, the multiplier alone is enough. In a large cluster the 1 is not
    needed: a member then misses one message in millions.
    """
    rounds = (members < LARGE_CLUSTER) + math.ceil(math.log10(members + 1)) if members > 2 else 1
    return max(MULTIPLIER_MIN, multiplier) * rounds


class BroadcastQueue:
    """Messages in the order of the times they were sent, then longest first, then newest first."""

    def __init__(self, *, size_max: int, message_max: int) -> None:
        """`size_max`: messages at most; the last in the order are dropped first.

        `message_max`: bytes that fit a packet; a longer message could never leave the queue.
        """
        self._size_max = size_max
        self._message_max = message_max
        # For each number of transmits, the sort keys of its messages, in order.
        self._buckets: list[list[_SortKey]] = [[]]
        self._broadcasts: dict[_SortKey, Broadcast] = {}
        self.waiting_keys = self._broadcasts.keys()
        """Has an element for each waiting message; its length costs no call of Python code."""
        self._named: dict[str, Broadcast] = {}
        self._by_message: dict[bytes, Broadcast] = {}
        self._last_serial = 0
        self.finished: list[tuple[Hashable, bool]] = []
        """Handles of messages that left the queue, and whether they had been sent: often enough, or
        at least once before they were replaced or dropped. The owner removes the handles."""
        self.dropped = 0
        """Messages lost because the queue was full, or because they fit no packet."""

    def __len__(self) -> int:
        return len(self._broadcasts)

    def has_news(self, transmits: int) -> bool:
        """Whether a message is waiting that was sent fewer than `transmits` times."""
        return any(self._buckets[:transmits])

    def add(
        self, message: bytes, *, name: str | None = None, handle: Hashable | None = None
    ) -> None:
        """Add a message. It replaces the message with the same `name`.

        `handle` is put into `finished` when the message leaves the queue.
        """
        assert message, "an empty message crashes a real agent (spec/gossip 3.1)"
        if len(message) > self._message_max:
            self.dropped += 1
            if handle is not None:
                self.finished.append((handle, False))
            return
        if name is not None:
            old = self._named.get(name)
            if old is not None:
                self._remove(old, was_sent=True)
        self._last_serial += 1
        sort_key = len(message) << _NUMBER_BITS | self._last_serial
        broadcast = Broadcast(message, sort_key, name, handle)
        self._broadcasts[broadcast.sort_key] = broadcast
        self._by_message[message] = broadcast
        if name is not None:
            self._named[name] = broadcast
        insort(self._buckets[0], sort_key)
        while len(self._broadcasts) > self._size_max:
            self.dropped += 1
            last = self._last()
            self._remove(last, was_sent=last.transmits > 0)

    def is_copy(self, message: bytes, source: Address) -> bool:
        """Return whether this message, which came from `source`, is already waiting here."""
        broadcast = self._by_message.get(message)
        if broadcast is None:
            return False
        if len(broadcast.came_from) < TRACKED_MAX:
            broadcast.came_from |= {source}
        return True

    def take(
        self,
        limit: int,
        *,
        overhead: int,
        transmits_max: int,
        count: int,
        target: Target | None = None,
    ) -> list[bytes]:
        """Take the next messages for one packet; each counts as sent once.

        A message that came from the target counts as well, but is left out of the packet.

        `limit`: free bytes in the packet; `overhead`: bytes that each message costs besides its
        own; `count`: messages at most; `transmits_max`: transmits after which a message leaves the
        queue. `target`: given in small clusters, where all copies of a message in a burst would
        otherwise sometimes miss the same member.
        """
        from_target: list[_SortKey] = []
        if target is None:
            taken = self._choose(limit, overhead, count)
        else:
            taken, from_target = self._choose_for(target, limit, overhead, count)
        broadcasts = self._broadcasts
        buckets = self._buckets
        messages = [broadcasts[sort_key].message for sort_key in sorted(taken, key=_age)]
        for sort_key in taken + from_target:
            broadcast = broadcasts[sort_key]
            broadcast.transmits += 1
            if broadcast.transmits >= transmits_max:
                self._forget(broadcast, was_sent=True)
            elif broadcast.transmits < len(buckets):
                insort(buckets[broadcast.transmits], sort_key)
            else:
                buckets.append([sort_key])
        return messages

    def _choose(self, limit: int, overhead: int, count: int) -> list[_SortKey]:
        """Take the next messages that fit out of their buckets, all of one length at a time."""
        taken: list[_SortKey] = []
        for bucket in filter(None, self._buckets):
            end = len(bucket)
            # `bucket[start:end]` becomes the newest of the longest messages that still fit.
            while len(taken) < count and (end := _count_fitting(bucket, limit - overhead, end)):
                length = bucket[end - 1] >> _NUMBER_BITS
                room = min(count - len(taken), limit // (overhead + length))
                start = max(end - room, _count_fitting(bucket, length - 1, end))
                taken += reversed(bucket[start:end])
                del bucket[start:end]
                limit -= (end - start) * (overhead + length)
                end = start
        return taken

    def _choose_for(
        self, target: Target, limit: int, overhead: int, count: int
    ) -> tuple[list[_SortKey], list[_SortKey]]:
        """Like `_choose`, for one target. Return those to send, and those that came from it."""
        taken: list[_SortKey] = []
        from_target: list[_SortKey] = []
        skipped = 0
        for bucket in filter(None, self._buckets):
            at = len(bucket) - 1
            while at >= 0 and len(taken) < count and skipped < SKIPPED_MAX:
                broadcast = self._broadcasts[bucket[at]]
                if overhead + len(broadcast.message) > limit:
                    at = _count_fitting(bucket, limit - overhead, at) - 1
                    continue
                if not broadcast.is_for(target):
                    skipped += 1
                else:
                    broadcast.sent_to |= {target.address}
                    if target.address in broadcast.came_from:
                        from_target.append(bucket.pop(at))
                        skipped += 1
                    else:
                        taken.append(bucket.pop(at))
                        limit -= overhead + len(broadcast.message)
                at -= 1
        return taken, from_target

    def _remove(self, broadcast: Broadcast, *, was_sent: bool) -> None:
        bucket = self._buckets[broadcast.transmits]
        at = bisect_left(bucket, broadcast.sort_key)
        assert bucket[at] == broadcast.sort_key
        del bucket[at]
        self._forget(broadcast, was_sent=was_sent)

    def _forget(self, broadcast: Broadcast, *, was_sent: bool) -> None:
        del self._broadcasts[broadcast.sort_key]
        if self._by_message.get(broadcast.message) is broadcast:
            del self._by_message[broadcast.message]
        if broadcast.name is not None and self._named.get(broadcast.name) is broadcast:
            del self._named[broadcast.name]
        if broadcast.handle is not None:
            self.finished.append((broadcast.handle, was_sent))

    def _last(self) -> Broadcast:
        for bucket in reversed(self._buckets):
            if bucket:
                # The shortest messages have the lowest keys; of those, the oldest.
                return self._broadcasts[bucket[0]]
        raise AssertionError("an empty queue has no last message")


def _count_fitting(bucket: list[_SortKey], length: int, end: int) -> int:
    """Return how many of the messages before `end` have at most this length."""
    return bisect_left(bucket, (length + 1) << _NUMBER_BITS, 0, end)
