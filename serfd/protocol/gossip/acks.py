"""The acks that this node awaits: a table from each ping's sequence number to its purpose."""

from collections import deque
from collections.abc import Callable, ValuesView
from dataclasses import dataclass
from typing import Any

from serfd.base.bounded import BoundedMap
from serfd.protocol.context import Context
from serfd.protocol.wire.swim_messages import Ack

ROUND_TRIP_MAX = 2 * 120.0
"""Seconds after which neither a ping nor an ack that was sent at once can still be under way: twice
the longest life of a packet that TCP reckons with (RFC 9293, section 3.4.2)."""
EXPIRING_MAX = 8192
"""Pings whose time of expiry is remembered. An older one stays open until its purpose's limit."""


class AwaitedAcks:
    """Hands out sequence numbers, and passes each ack to the component that waits for it."""

    __slots__ = ("_context", "_expiring", "by_seq")

    def __init__(self, context: Context) -> None:
        self._context = context
        self.by_seq: dict[int, OpenPings[Any]] = {}
        """Holds the sequence numbers of all `OpenPings`, and no others."""
        self._expiring: deque[tuple[float, int, OpenPings[Any]]] = deque(maxlen=EXPIRING_MAX)
        """The pings with a lifetime in the order of sending, each with the time when it ends."""

    def open_pings[T](self, what: str, limit: int, acked: Callable[[T, Ack], None]) -> OpenPings[T]:
        """Return the place for the pings of one purpose; its size is reported as `what`.

        `acked` gets a ping's subject with each ack. Beyond `limit`, the oldest ping is closed.
        """
        return OpenPings(self, self._context.sizes.mapping(what, limit), acked)

    def new_seq(self) -> int:
        """Return an unused sequence number. It is random, so only a ping's receiver can ack it."""
        while True:
            seq = self._context.rng.getrandbits(32)
            if seq not in self.by_seq:
                return seq

    def expire_after(self, seconds: float, seq: int) -> None:
        """Note when an open ping expires, and close the earlier pings that have expired.

        No timer is needed: pings that nobody answers pile up only while further ones are sent.
        """
        now = self._context.now
        expiring = self._expiring
        while expiring and (expiring[0][0] < now or expiring[0][1] not in self.by_seq):
            _, expired, pings = expiring.popleft()
            pings.close(expired)
        expiring.append((now + seconds, seq, self.by_seq[seq]))

    def received(self, ack: Ack) -> None:
        """An ack arrived; it is ignored unless its ping is open. Raises what `acked` raises."""
        pings = self.by_seq.get(ack.seq)
        if pings is not None:
            pings.acked(pings[ack.seq], ack)


@dataclass(eq=False, repr=False, slots=True)
class OpenPings[T]:
    """The pings of one purpose whose acks count, each with its subject: what it was sent for.

    An ack does not close a ping, because a ping that is repeated may be answered several times.
    """

    _table: AwaitedAcks
    _subjects: BoundedMap[int, T]
    acked: Callable[[T, Ack], None]

    def __len__(self) -> int:
        return len(self._subjects)

    def __contains__(self, seq: int) -> bool:
        return seq in self._subjects

    def __getitem__(self, seq: int) -> T:
        return self._subjects[seq]

    def subjects(self) -> ValuesView[T]:
        """The subjects of all open pings, oldest first."""
        return self._subjects.values()

    def open(self, subject: T, lifetime: float | None = None, *, seq: int | None = None) -> int:
        """Return the sequence number for a new ping, and await its acks from now on.

        A ping that its sender may never close needs a `lifetime`: the seconds after which its acks
        no longer matter, and its subject may be freed. `seq` reopens a ping that was closed.
        """
        if self._subjects.is_full:
            self.close(next(iter(self._subjects)))
        if seq is None:
            seq = self._table.new_seq()
        self._subjects[seq] = subject
        self._table.by_seq[seq] = self
        if lifetime is not None:
            self._table.expire_after(lifetime, seq)
        return seq

    def close(self, seq: int | None) -> None:
        """Ignore further acks of a ping, if it is open."""
        if seq is not None and seq in self._subjects:
            del self._subjects[seq]
            del self._table.by_seq[seq]

    def close_all(self) -> None:
        for seq in list(self._subjects):
            self.close(seq)
