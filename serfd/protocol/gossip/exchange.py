"""One stream and its purpose: a state exchange, a join, a fetch, or a ping (spec/gossip 1, 4)."""

from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from serfd.protocol.effects import Address, StreamId
from serfd.protocol.gossip.join import JoinRun
from serfd.protocol.gossip.probe import Probe
from serfd.protocol.wire.stream import StreamReader
from serfd.protocol.wire.swim_messages import Ack, NodeState, Ping, PushPullHead


class Inbound:
    """A peer opened the stream; its request decides what it gets."""

    __slots__ = ()


class PushPull:
    """This node exchanges its state with a peer's, for a join or at the regular interval."""

    __slots__ = ("join", "member", "tried_keys")

    def __init__(
        self, join: JoinRun | None, tried_keys: tuple[bytes, ...] = (), *, member: str | None = None
    ) -> None:
        """`join`: the join that this exchange is part of; None for any other exchange.

        `tried_keys`: those that the join has tried at this address, the current one last.
        `member`: the name of the member that is asked, if it is known.
        """
        self.join = join
        self.tried_keys = tried_keys
        self.member = member

    @property
    def other_key(self) -> bytes | None:
        """The key that encrypts, if the peer could not decrypt with the primary key."""
        return self.tried_keys[-1] if len(self.tried_keys) > 1 else None


class TcpPing:
    """This node pings over TCP because a ping over UDP was not answered (spec/gossip 6.2)."""

    __slots__ = ("probe",)

    def __init__(self, probe: Probe) -> None:
        self.probe = probe


class Fetch:
    """A request of the layer above. It travels in a ping, which other agents merely ack."""

    __slots__ = ("answer", "is_acked", "over", "request")

    def __init__(self, request: bytes, over: Callable[["Fetch"], None]) -> None:
        """`over` is called once, however the stream ends."""
        self.request = request
        self.over = over
        self.answer: bytes | None = None
        """The peer's answer; None if there is none, as from an agent that has only acked."""
        self.is_acked = False


class StreamTest(NamedTuple):
    """A ping that tests the connection."""

    ping: Ping
    over: Callable[[Ack | str], None]
    """Gets the ack, or why the stream has failed."""


Purpose: TypeAlias = Inbound | PushPull | TcpPing | Fetch | StreamTest


class Exchange:
    """An open stream: its purpose, and what has been read from it."""

    __slots__ = (
        "bytes_received", "end_reason", "head", "held", "opened_at", "peer", "purpose",
        "reader", "states", "stream",
    )  # fmt: skip

    def __init__(
        self,
        stream: StreamId,
        peer: Address,
        reader: StreamReader,
        purpose: Purpose,
        opened_at: float,
    ) -> None:
        self.stream = stream
        self.opened_at = opened_at
        self.peer = peer
        self.reader = reader
        self.purpose = purpose
        self.bytes_received = 0
        self.held = 0
        """Bytes counted as held for this stream (`stream_limits.HeldBytes`)."""
        self.end_reason: str | None = None
        """Set if the stream ends while its buffered input is still being read."""
        # The parts of the peer's push/pull that have been read so far.
        self.head: PushPullHead | None = None
        self.states: list[NodeState] = []
