"""`Handled`: digests of recent user events or queries, so that a restarted node knows old from new.

A Lamport time cannot tell them apart, because the clock of a sender may be behind. The digests come
from the node's snapshot, and from the member that it joins. A digest is a message's Lamport time
and a hash of its content, 8 bytes each, big-endian. An encoded list of digests begins with the
Lamport time from which it is complete.

Digests from these two sources are adopted, as opposed to those of deliveries here.
"""

import math
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import islice

from serfd.protocol.serf.recent_ring import RING_SIZE

try:
    # The function that hashlib offers. Importing hashlib itself would also load OpenSSL, whose
    # 3.7 MiB take a bare daemon past its limit of memory.
    from _blake2 import blake2b
except ImportError:
    from hashlib import blake2b

DIGESTS_MAX = 2048
"""Digests that are kept. After a restart, all messages up to the time of a dropped one are old."""

_TIME_SIZE = 8
_DIGEST_SIZE = 16
_DISTANCE_SIZE = 2
_LINK_SIZE = _DISTANCE_SIZE + _DIGEST_SIZE - _TIME_SIZE


def digest_of(ltime: int, content: bytes) -> bytes:
    """Return the digest of a message."""
    hashed = blake2b(content, digest_size=_DIGEST_SIZE - _TIME_SIZE).digest()
    return ltime.to_bytes(_TIME_SIZE) + hashed


def link_to(digest: bytes, ltime: int) -> bytes:
    """Return how a message with the time `ltime` names an earlier one; empty if that is too old."""
    distance = ltime - time_of(digest)
    if not 0 < distance < RING_SIZE:
        return b""
    return distance.to_bytes(_DISTANCE_SIZE) + digest[_TIME_SIZE:]


def linked_digest(link: bytes, ltime: int) -> bytes | None:
    """Return the digest that `link_to` has got; None if the link is empty or invalid."""
    distance = int.from_bytes(link[:_DISTANCE_SIZE])
    if len(link) != _LINK_SIZE or not 0 < distance < min(ltime, RING_SIZE):
        return None
    return (ltime - distance).to_bytes(_TIME_SIZE) + link[_DISTANCE_SIZE:]


def is_encoding(data: bytes) -> bool:
    """Whether these bytes can be encoded digests."""
    count, rest = divmod(len(data), _DIGEST_SIZE)
    return rest == _TIME_SIZE and count <= DIGESTS_MAX


class Handled:
    """The messages of one kind that must not be delivered again."""

    def __init__(self) -> None:
        self._digests: OrderedDict[bytes, float | None] = OrderedDict()
        """With each digest, when its message was delivered; None if the digest was adopted, so that
        nothing else remembers the message."""
        self._floor = 0
        """All messages before this Lamport time count as handled, even without a digest."""
        self._complete_from = 0
        """The Lamport time from which on no handled message lacks its digest."""
        self.unsaved_count = 0
        """An upper bound of the changes since `take_unsaved`."""
        self._is_restored = False
        """Whether a snapshot has told what this node handled in its earlier life."""

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._digests or time_of(digest) < self._floor

    def may_have_had(self, digest: bytes) -> bool:
        """Whether a message is handled, or so old that its digest may have been dropped."""
        return digest in self._digests or time_of(digest) < self._complete_from

    def add(self, digest: bytes, *, at: float | None = -math.inf) -> None:
        """Remember a message that was delivered `at` this time; None adopts the digest."""
        if digest in self:
            return
        digests = self._digests
        digests[digest] = at
        self.unsaved_count += 1
        # Besides the limit, a digest goes when it is over `RING_SIZE` behind the new one: the
        # ring of recent messages refuses a message of that age anyway.
        while (
            len(digests) > DIGESTS_MAX or time_of(next(iter(digests))) < time_of(digest) - RING_SIZE
        ):
            oldest, delivered_at = digests.popitem(last=False)
            self._complete_from = max(self._complete_from, time_of(oldest) + 1)
            # That ring has the messages delivered here, but not the adopted ones. Only a higher
            # floor keeps such a message from being delivered again.
            if delivered_at is None:
                self._add_all_before(time_of(oldest) + 1)

    def delivered_at(self, digest: bytes) -> float:
        """Return when a message was delivered: inf if not yet, -inf if not by this process."""
        return self._digests.get(digest) or (-math.inf if digest in self else math.inf)

    def restore(self, encodings: Sequence[bytes], *, clock: int) -> None:
        """Continue from a snapshot; if it has no digests, everything before `clock` is handled."""
        for encoded in encodings or [clock.to_bytes(_TIME_SIZE)]:
            self._add_all_before(min(time_of(encoded), clock))
            for digest in _digests(encoded):
                self.add(digest, at=None)
        # A clock starts at 1, so a snapshot with that time has seen no message.
        self._is_restored = clock > 1
        self.unsaved_count = 0

    def joined(self, encoded: bytes, *, clock: int, assumed_past: int) -> None:
        """Regard as past what the joined member has handled before `clock`.

        If it has sent no digests, that is everything before `assumed_past`.
        """
        if not is_encoding(encoded):
            encoded = assumed_past.to_bytes(_TIME_SIZE)
        # Messages from before the member's list is complete count as handled, unless a snapshot has
        # told which ones this node really handled.
        if not self._is_restored:
            self._add_all_before(min(time_of(encoded), clock))
        for digest in _digests(encoded):
            if time_of(digest) < clock:
                self.add(digest, at=None)

    def lacking(self, encoded: bytes, *, after: int) -> set[bytes]:
        """Return the digests in another node's list that are later than `after`, and not here."""
        digests = _digests(encoded) if is_encoding(encoded) else ()
        return {digest for digest in digests if time_of(digest) > after and digest not in self}

    def encoded(self, before: float = math.inf) -> bytes:
        """Return the digests, except those of messages that were delivered from this time on."""
        digests = [digest for digest, at in self._digests.items() if at is None or at < before]
        return self._complete_from.to_bytes(_TIME_SIZE) + b"".join(digests)

    def take_unsaved(self) -> bytes:
        """Return the digests that were added since the last call, encoded."""
        newest = list(islice(reversed(self._digests), self.unsaved_count))
        self.unsaved_count = 0
        return self._complete_from.to_bytes(_TIME_SIZE) + b"".join(reversed(newest))

    def _add_all_before(self, ltime: int) -> None:
        # No message is before the Lamport time 1, so that floor would be a change for nothing.
        if ltime > max(self._floor, 1):
            self._floor = ltime
            self._complete_from = max(self._complete_from, ltime)
            self.unsaved_count += 1


def _digests(encoded: bytes) -> Iterator[bytes]:
    return (encoded[at : at + _DIGEST_SIZE] for at in range(_TIME_SIZE, len(encoded), _DIGEST_SIZE))


def time_of(digest: bytes) -> int:
    """Return the Lamport time in a digest."""
    return int.from_bytes(digest[:_TIME_SIZE])
