"""This node's state as a push/pull carries it, encoded and compressed only when it has changed.

Every peer that connects gets it for a request of 29 bytes, and it takes 25 ms to encode and
compress the state of 900 members. The time for compression is limited too: beyond the limit, the
state is sent uncompressed, which every agent can read.
"""

from serfd.base.limits import Bucket
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.wire.envelope import compressed
from serfd.protocol.wire.stream import STREAM_COMPRESS_MAX
from serfd.protocol.wire.swim_messages import encode_node_state, join_push_pull

COMPRESS_MIN = 14_000
"""Bytes of a state from which it is compressed. TCP sends a shorter one without waiting for the
peer (RFC 6928), so it would not arrive any sooner."""
COMPRESS_RATE = 512 * 1024
"""Bytes of state compressed in a second, in the long run: a tenth of a core."""
COMPRESS_BURST = 2 << 20
"""Bytes of state compressed in a burst."""


class OwnState:
    """What this node sends in a state exchange."""

    __slots__ = ("_budget", "_compressed", "_count", "_entries", "_table", "_version")

    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._version = -1
        self._entries = b""
        self._count = 0
        self._budget = Bucket(COMPRESS_RATE, COMPRESS_BURST)
        self._compressed: dict[bool, tuple[bytes, bytes]] = {}
        """The last body and its compressed form, for joins (True) and other exchanges."""

    def encode(self, user_state: bytes, *, join: bool) -> bytes:
        """Return the body of a push/pull; `user_state` is the layer above's part."""
        if self._version != self._table.version:
            entries = [encode_node_state(state) for state in self._table.states()]
            self._entries = b"".join(entries)
            self._count = len(entries)
            self._version = self._table.version
        return join_push_pull(self._count, self._entries, user_state, join=join)

    def compress(self, body: bytes, now: float, *, join: bool) -> bytes:
        """Return `body` compressed, or unchanged if that is of no use or would take too long."""
        if not COMPRESS_MIN <= len(body) <= STREAM_COMPRESS_MAX:
            return body
        last = self._compressed.get(join)
        if last is not None and last[0] == body:
            return last[1]
        if not self._budget.take(now, len(body)):
            return body
        message = compressed(body)
        self._compressed[join] = (body, message)
        return message
