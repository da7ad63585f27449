"""`Handled`: marks of recent user events or queries, by which a restarted node knows old from new.

A Lamport time cannot tell them apart, because the clock of a sender may be behind. The marks come
from the node's snapshot, and from the member that it joins. Encoded, they are the Lamport time from
which the list is complete, and then each message's time and digest: 8 bytes each, big-endian.
"""

import math
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import islice

from serfd.serf.recent_ring import RING_SIZE

try:
    from _blake2 import blake2b  # hashlib's own, without the 3 MB of OpenSSL that hashlib loads
except ImportError:
    from hashlib import blake2b

MARKS_MAX = 2048
"""Marks that are kept. After a restart, all messages up to the time of a dropped one are old."""

_TIME_SIZE = 8
_MARK_SIZE = 16


def mark(ltime: int, content: bytes) -> bytes:
    """Return the mark of a message."""
    digest = blake2b(content, digest_size=_MARK_SIZE - _TIME_SIZE).digest()
    return ltime.to_bytes(_TIME_SIZE) + digest


def is_encoding(data: bytes) -> bool:
    """Whether these bytes can be encoded marks."""
    count, rest = divmod(len(data), _MARK_SIZE)
    return rest == _TIME_SIZE and count <= MARKS_MAX


class Handled:
    """The messages of one kind that must not be delivered again."""

    def __init__(self) -> None:
        self._marks: OrderedDict[bytes, float | None] = OrderedDict()
        """With each mark, when its message was delivered; None if the mark was adopted, so that
        nothing else remembers the message."""
        self._floor = 0
        self._complete_from = 0
        self.unsaved = 0
        """An upper bound of the changes since `take_unsaved`."""
        self._is_restored = False
        """Whether a snapshot has told what this node handled in its earlier life."""

    def __contains__(self, mark: bytes) -> bool:
        return mark in self._marks or _time(mark) < self._floor

    def add(self, mark: bytes, *, at: float | None = -math.inf) -> None:
        """Remember a message that was delivered `at` this time; None adopts the mark."""
        if mark in self:
            return
        marks = self._marks
        marks[mark] = at
        self.unsaved += 1
        while len(marks) > MARKS_MAX or _time(next(iter(marks))) < _time(mark) - RING_SIZE:
            oldest, delivered_at = marks.popitem(last=False)
            self._complete_from = max(self._complete_from, _time(oldest) + 1)
            if delivered_at is None:
                self._add_all_before(_time(oldest) + 1)

    def restore(self, encodings: Sequence[bytes], *, clock: int) -> None:
        """Continue from a snapshot; if it has no marks, everything before `clock` is handled."""
        for encoded in encodings or [clock.to_bytes(_TIME_SIZE)]:
            self._add_all_before(min(_time(encoded), clock))
            for one in _marks(encoded):
                self.add(one, at=None)
        self._is_restored = clock > 1
        self.unsaved = 0

    def joined(self, encoded: bytes, *, clock: int, guess: int) -> None:
        """Regard as past what the joined member has handled before `clock`.

        `guess`: the time before which everything is past if the member has sent no marks.
        """
        if not is_encoding(encoded):
            encoded = guess.to_bytes(_TIME_SIZE)
        if not self._is_restored:
            self._add_all_before(min(_time(encoded), clock))
        for one in _marks(encoded):
            if _time(one) < clock:
                self.add(one, at=None)

    def encoded(self, before: float = math.inf) -> bytes:
        """Return the marks, except those of messages that were delivered from this time on."""
        marks = [one for one, at in self._marks.items() if at is None or at < before]
        return self._complete_from.to_bytes(_TIME_SIZE) + b"".join(marks)

    def take_unsaved(self) -> bytes:
        """Return the marks that were added since the last call, encoded."""
        newest = list(islice(reversed(self._marks), self.unsaved))
        self.unsaved = 0
        return self._complete_from.to_bytes(_TIME_SIZE) + b"".join(reversed(newest))

    def _add_all_before(self, ltime: int) -> None:
        if ltime > max(self._floor, 1):
            self._floor = ltime
            self._complete_from = max(self._complete_from, ltime)
            self.unsaved += 1


def _marks(encoded: bytes) -> Iterator[bytes]:
    return (encoded[at : at + _MARK_SIZE] for at in range(_TIME_SIZE, len(encoded), _MARK_SIZE))


def _time(mark: bytes) -> int:
    return int.from_bytes(mark[:_TIME_SIZE])
