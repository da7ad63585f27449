"""The pings of `serfctl doctor`, on both ends. `Doctor` draws the conclusions.

They use the extra field `Exam`, which other agents skip before they send an ordinary ack. The field
has either padding, which serfd returns, or on a stream a question for `Facts` and for a call back.
To call back, a node sends acks over UDP and a ping over TCP, all with the question's number, to the
address at which it lists the asker. That tests the opposite direction.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from functools import partial
from typing import Annotated, NamedTuple

from msgspec import Meta, MsgspecError, Struct, msgpack, structs

from serfd.base.limits import Bucket
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.acks import ROUND_TRIP_MAX, AwaitedAcks
from serfd.protocol.gossip.exchange import StreamTest
from serfd.protocol.gossip.exchanges import Exchanges
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.gossip.prober import Prober, lives_at
from serfd.protocol.gossip.sender import Sender
from serfd.protocol.wire.swim_messages import Ack, Ping, encode

CALLS_RATE = 4.0
CALLS_BURST = 16.0
"""Calls back per second, for all members together."""
CALL_PACKETS = 2
"""Acks over UDP in one call back."""
STREAM_TIMEOUT = 8.0
"""Seconds until a ping's stream is closed. It needs two round trips, and more after a loss."""
STREAM_PADDING = 2000
"""Bytes that make a ping or an ack longer than a full segment on Ethernet."""
AWAITED_MAX = 8192
"""Pings whose answers are recognized; beyond that, the oldest is forgotten."""

_QUESTION = b"\x01"
"""The version of the question and of `Facts`."""
_PADDING_MIN = 32
"""From this length on, the header of a byte string has a fixed size."""
_ACK_SHORTER_BY = len(encode(Ping(0, "", exam=b"x"))) - len(encode(Ack(0, b"x")))
"""Bytes by which an ack is shorter than a ping with the same padding."""


class Way(Enum):
    """How a ping travels."""

    UDP = auto()
    """The ack goes to where the packet came from."""
    UDP_ADVERTISED = auto()
    """The ack goes to the advertised address."""
    TCP = auto()
    """The ack comes on the same stream."""
    TCP_LARGE = auto()
    """The same, with `STREAM_PADDING`."""
    QUESTION = auto()
    """Like `TCP`, but the ping also asks for `Facts` and for a call back."""


class TestPing(NamedTuple):
    """One ping."""

    way: Way
    to: Address
    name: str = ""
    """The name of the node that is to answer; if empty, any node at that address does."""
    size: int = 0
    """If not 0, the bytes of the whole datagram."""


class Facts(Struct, frozen=True):
    """What a node says about itself and the asker."""

    date: Annotated[float, Meta(ge=-1e12, le=1e12)]
    settings: Annotated[dict[str, float], Meta(max_length=64)]
    seen_at: Annotated[str, Meta(max_length=64)]
    """The IP address that the question came from."""
    calls_back: bool


class Heard(Enum):
    """What has arrived with the number of a ping."""

    PACKET = auto()
    """An ack over UDP: the member's packets reach this node."""
    STREAM_ACK = auto()
    """An ack without `Facts` on the ping's stream: this node can connect to the member."""
    STREAM_PING = auto()
    """The call back over TCP: the member can connect to this node."""


Listener = Callable[[Heard | Facts | str], None]
"""A string says why a stream has failed."""


@dataclass(eq=False, repr=False)
class Examiner:
    """Sends this node's test pings, and answers those of others."""

    context: Context
    config: GossipConfig
    _: KW_ONLY
    acks: AwaitedAcks
    prober: Prober
    exchanges: Exchanges
    sender: Sender
    packet_overhead: int
    find_member: Callable[[str], Peer | None]
    """Must also find failed members, which need a call back most."""

    def __post_init__(self) -> None:
        self._call_back_budget = Bucket(CALLS_RATE, CALLS_BURST)
        self._awaited = self.acks.open_pings("test pings", AWAITED_MAX, self._acked)

    def send(self, test_ping: TestPing, listener: Listener) -> None:
        """Send a ping once; a `Notify` calls `listener` with all that comes of it."""
        seq = self._awaited.open(listener, ROUND_TRIP_MAX)
        way, to, name, size = test_ping
        # This ping names this node's advertised address, to which a member sends its ack. The ping
        # for `Way.UDP` names no sender, so its ack goes to the source of the packet.
        ping = self.prober.ping_message(seq, name)
        if way is Way.UDP:
            ping = self._padded(seq, size) if size else Ping(seq, name)
        elif way is Way.QUESTION:
            ping = ping._replace(exam=_QUESTION)
        elif way is Way.TCP_LARGE:  # random, or compression would shrink it
            ping = ping._replace(exam=self.context.rng.randbytes(STREAM_PADDING))
        if way in (Way.UDP, Way.UDP_ADVERTISED):
            self.sender.send((encode(ping),), to)
        else:
            purpose = StreamTest(ping, partial(self._stream_over, seq))
            self.exchanges.test(to, purpose, STREAM_TIMEOUT)

    def echo(self, ping: Ping, source: Address, packet_size: int) -> None:
        """Answer a padded ping with an ack of the same size, unless it came compressed."""
        # Padding that is longer than its packet was compressed. Returning it would let a small
        # packet cause a large answer.
        if len(ping.exam) < packet_size and self.prober.may_answer(source):
            ack = Ack(ping.seq, bytes(len(ping.exam) + _ACK_SHORTER_BY))
            self.sender.send((encode(ack),), source)

    def stream_pinged(self, ping: Ping, source: Address) -> bytes:
        """Return the payload of the ack, and call back if the ping asks for that."""
        self._heard_on_stream(ping.seq, Heard.STREAM_PING)
        if ping.exam != _QUESTION:
            return ping.exam[:STREAM_PADDING]
        settings = structs.asdict(self.config)
        facts = Facts(self.context.date(), settings, source.host, self._call_back(ping))
        return msgpack.encode(facts, enc_hook=float)

    def _acked(self, listener: Listener, _: Ack) -> None:
        self.context.notify(listener, Heard.PACKET)

    def _heard_on_stream(self, seq: int, what: Heard | Facts | str) -> None:
        if seq in self._awaited:
            self.context.notify(self._awaited[seq], what)

    def _call_back(self, ping: Ping) -> bool:
        """Call the asker back if it is a member and the rate allows it; return whether it did."""
        peer = self.find_member(ping.source_node)
        if peer is None or not lives_at(peer, ping.source_addr, ping.source_port):
            return False
        if not self._call_back_budget.take(self.context.now):
            return False
        for _ in range(CALL_PACKETS):
            self.sender.send((encode(Ack(ping.seq)),), peer.address)
        call = StreamTest(Ping(ping.seq, peer.name), lambda _: None)
        self.exchanges.test(peer.address, call, STREAM_TIMEOUT)
        return True

    def _padded(self, seq: int, size: int) -> Ping:
        """Return a ping that makes a datagram of `size` bytes, or the smallest padded one."""
        least = len(encode(Ping(seq, "", exam=bytes(_PADDING_MIN)))) + self.packet_overhead
        return Ping(seq, "", exam=bytes(_PADDING_MIN + max(0, size - least)))

    def _stream_over(self, seq: int, outcome: Ack | str) -> None:
        if isinstance(outcome, str):
            self._heard_on_stream(seq, outcome)
            return
        try:
            self._heard_on_stream(seq, msgpack.decode(outcome.payload, type=Facts))
        except MsgspecError, RecursionError, UnicodeDecodeError:
            self._heard_on_stream(seq, Heard.STREAM_ACK)
