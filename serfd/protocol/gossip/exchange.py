"""One stream and its purpose: a state exchange, a join, a fetch, or a ping (spec/gossip 1, 4)."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from msgspec import Struct

from serfd.protocol.effects import Address, StreamId
from serfd.protocol.gossip.join import JoinRun
from serfd.protocol.gossip.probe import Probe
from serfd.protocol.wire.stream import StreamReader
from serfd.protocol.wire.swim_messages import Ack, NodeState, Ping, PushPullHead


class Inbound:
    """A peer opened the stream; its request decides what it gets."""

    __slots__ = ()


@dataclass(eq=False, repr=False)
class PushPull:
    """This node exchanges its state with a peer's, for a join or at the regular interval."""

    join: JoinRun | None
    """The join that this exchange is part of; None for any other exchange."""
    tried_keys: tuple[bytes, ...] = ()
    """Those that the join has tried at this address, the current one last."""
    member: str | None = None
    """The name of the member that is asked, if it is known."""

    @property
    def other_key(self) -> bytes | None:
        """The key that encrypts, if the peer could not decrypt with the primary key."""
        return self.tried_keys[-1] if len(self.tried_keys) > 1 else None


class Fetch(Struct, eq=False):
    """A request of the layer above. It travels in a ping, which other agents merely ack."""

    request: bytes
    over: Callable[[Fetch], None]
    """Is called once, however the stream ends."""
    answer: bytes | None = None
    """The peer's answer; None if there is none, as from an agent that has only acked."""
    is_acked: bool = False


class StreamTest(NamedTuple):
    """A ping that tests the connection."""

    ping: Ping
    over: Callable[[Ack | str], None]
    """Gets the ack, or why the stream has failed."""


Purpose: TypeAlias = Inbound | PushPull | Probe | Fetch | StreamTest
"""A `Probe` pings over TCP because its ping over UDP was not answered (spec/gossip 6.2)."""


class Exchange(Struct, eq=False):
    """An open stream: its purpose, and what has been read from it."""

    stream: StreamId
    peer: Address
    reader: StreamReader
    purpose: Purpose
    opened_at: float
    bytes_received: int = 0
    held: int = 0
    """Bytes counted as held for this stream (`stream_limits.HeldBytes`)."""
    end_reason: str | None = None
    """Set if the stream ends while its buffered input is still being read."""
    # The parts of the peer's push/pull that have been read so far.
    head: PushPullHead | None = None
    states: list[NodeState] = []
