"""`Delegate`: all that the gossip layer asks of the layer above, and reports to it."""

from collections.abc import Collection, Generator, Hashable, Sequence
from typing import NamedTuple, Protocol

from serfd.protocol.effects import Address
from serfd.protocol.gossip.join import JoinRun
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.wire.swim_messages import Alive


class Listing(NamedTuple):
    """The members in Serf's part of a peer's state. Serf remembers them longer than gossip."""

    names: dict[str, int]
    """Its keys are the members in any status; gossip ignores the values, and may remove keys."""
    left: Collection[str] = ()
    """Those of them that have left on purpose."""


class Delegate(Protocol):
    """`SerfLayer` implements this. Gossip calls it directly while it handles a packet or timer."""

    # Members.

    def node_meta(self) -> bytes:
        """The metadata that this node announces; at most 512 bytes."""

    def member_upgraded(self, name: str) -> None:
        """A member announces other versions of the protocols, which is not an event."""

    def listed_member(self, name: str) -> Peer | None:
        """The member of that name, also if it failed so long ago that gossip has forgotten it."""

    def is_missing(self, name: str) -> bool:
        """Whether the member is known to be absent, even if nobody has seen it fail."""

    def knows_host(self, host: str) -> bool:
        """Whether a member in any status has this IP address, or had it before a restart."""

    def members_joined(self, peers: Sequence[Peer], *, is_news: bool = True) -> None:
        """Members are present that were unknown, failed or left.

        Without `is_news` they were present before this node met the cluster.
        """

    def member_updated(self, peer: Peer, before: Peer) -> None:
        """A member's metadata or address changed; `before` is how it was."""

    def member_left(self, peer: Peer) -> None:
        """A member failed or left."""

    def name_conflict(self, held: Peer, rumour: Alive) -> None:
        """A rumour claims the name of the member `held` for another address."""

    def name_contested(self) -> None:
        """A node at another address answers to this node's name."""

    # Pings.

    def ack_payload(self) -> bytes:
        """The payload of an answer to a ping."""

    def ping_completed(self, peer: Peer, rtt: float, payload: bytes) -> None:
        """A probe was answered directly after `rtt` seconds, with this payload."""

    # Gossip.

    def broadcast_over(self, handle: Hashable, *, in_time: bool) -> None:
        """The message with this handle was sent often enough; or, not `in_time`, was not."""

    def messages_taken(self) -> None:
        """A packet was filled, so there may be room in a queue."""

    # Streams.

    def local_state(self) -> bytes:
        """The layer above's part of a push/pull."""

    def message_received(self, payload: bytes, source: Address) -> None:
        """A user message arrived."""

    def answer_fetch(self, request: bytes) -> bytes:
        """The answer to a peer's `Fetch`. Raises WireError."""

    def stream_undecryptable(self, peer: Address) -> None:
        """No key decrypted a stream: this node lacks the peer's keys, or the peer this node's."""

    def join_over(self, join: JoinRun) -> None:
        """Every address of a join has answered or failed."""

    def merge_remote_state(
        self, state: bytes, source: Address, *, join: bool, asked: bool
    ) -> Generator[None, None, Listing]:
        """Merge the layer above's part of a peer's state; `asked`: this node asked for it.

        Each `next` merges a part, within a few milliseconds.
        """

    def other_key_understood(self, key: bytes) -> None:
        """A join succeeded with this key; no member can decrypt with the primary key."""
