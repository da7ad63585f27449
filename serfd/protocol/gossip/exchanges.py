"""Streams to and from peers: state exchanges, joins, fetches, pings over TCP (spec/gossip 4).

`Memberlist` passes in what happens on the sockets, and the effects `Connect`, `Write` and `Close`
say what to do with them.
"""

from dataclasses import KW_ONLY, dataclass
from typing import Protocol

from serfd.base.errors import WireError
from serfd.config.settings import GossipConfig
from serfd.protocol.context import Context
from serfd.protocol.effects import Address, Close, Connect, StreamId, Write
from serfd.protocol.gossip.delegate import Delegate
from serfd.protocol.gossip.exchange import (
    Exchange,
    Fetch,
    Inbound,
    Purpose,
    PushPull,
    StreamTest,
)
from serfd.protocol.gossip.join import JoinRun
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.own_state import OwnState
from serfd.protocol.gossip.probe import Probe
from serfd.protocol.gossip.stream_limits import ACCEPTED_MAX, HeldBytes, StreamPlaces
from serfd.protocol.gossip.symptoms import Symptoms
from serfd.protocol.timers import SLICE_GAP
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.stream import (
    EnvelopeError,
    StreamReader,
    UserState,
    UserStream,
    seal_stream,
)
from serfd.protocol.wire.swim_messages import (
    Ack,
    NodeState,
    Ping,
    PushPullHead,
    StreamError,
    encode,
    encode_user_stream,
)

KEY_UNKNOWN = "o installed keys could decrypt the message"
"""Part of the error for a stream that no key decrypts; old agents start it with a capital N."""
OPENED_MAX = 64
"""The most streams that this node is expected to open at a time. Only the simulator checks this."""


class StreamListener(Protocol):
    """Who acts on the states and pings that streams bring."""

    def state_refusal(self, exchange: Exchange) -> str | None:
        """Why a peer's state cannot be merged; None if it can."""

    def state_received(self, exchange: Exchange, user_state: bytes) -> None:
        """Merge the state that an exchange has brought. Its stream is closed."""

    def stream_pinged(self, ping: Ping, source: Address) -> bytes:
        """Return the payload of the ack."""


@dataclass(eq=False, repr=False)
class Exchanges:
    """All open streams."""

    context: Context
    config: GossipConfig
    table: MemberTable
    _: KW_ONLY
    envelope: Envelope
    held_bytes: HeldBytes
    delegate: Delegate
    listener: StreamListener
    symptoms: Symptoms

    def __post_init__(self) -> None:
        self._own_state = OwnState(self.table)
        self._places = StreamPlaces()
        self._streams: dict[StreamId, Exchange] = {}
        self.context.sizes.add("accepted streams", self._places, ACCEPTED_MAX)
        self.context.sizes.add("streams", self._streams, ACCEPTED_MAX + OPENED_MAX)
        self._last_stream_id = 0

    # What happens to a stream.

    def opened(self, peer: Address, refusal: str | None) -> StreamId:
        """A peer connected; `refusal`: why it is not let in."""
        stream = self._next_stream()
        why_not = self._take_place(stream, peer) if refusal is None else f"its sender {refusal}"
        if why_not is not None:
            self.symptoms.drop("stream", peer, why_not)
            self.context.effects.append(Close(stream))
            return stream
        self.context.metrics.count("memberlist.tcp.accept")
        reader = StreamReader(self.envelope, accepting=True)
        self._streams[stream] = Exchange(stream, peer, reader, Inbound(), self.context.now)
        self.context.call_later(self.config.tcp_timeout, self._timed_out, stream)
        return stream

    def received(self, stream: StreamId, data: bytes) -> None:
        """Bytes arrived on a stream, in pieces of any size."""
        exchange = self._streams.get(stream)
        if exchange is None:
            return
        exchange.bytes_received += len(data)
        exchange.reader.feed(data)
        self._places.heard(stream, self.context.now)
        if self._enforce_byte_limits(exchange):
            self._read(exchange)

    def closed(self, stream: StreamId, error: str | None) -> None:
        """A stream ended or could not be opened; `error` says why, None: the peer closed it."""
        exchange = self._streams.get(stream)
        if exchange is None:
            return
        exchange.end_reason = error or "closed before the answer was complete: EOF"
        # A large answer is read slice by slice; its end may arrive before the last slice is read.
        if not exchange.reader.pending:
            self._ended_early(exchange)

    def _timed_out(self, stream: StreamId) -> None:
        self._abort(self._streams[stream], "i/o timeout")

    def _read_next_slice(self, stream: StreamId) -> None:
        self._read(self._streams[stream])

    # Opening streams.

    def join_next(self, run: JoinRun) -> None:
        """Contact the next addresses of a join; if there are none, notify the delegate."""
        for address in run.next_addresses():
            self._push_pull(address, PushPull(run, self.envelope.keyring.keys[:1]))
        if run.is_over:
            self.delegate.join_over(run)

    def push_pull(self, to: Address, *, member: str | None) -> None:
        """Exchange state with the member at this address; `member`: its name, if it is known."""
        self._push_pull(to, PushPull(None, member=member))

    def ping_over_tcp(self, probe: Probe, ping: Ping) -> None:
        """Ping the probed member over TCP; sets `probe.reached_by_stream` if it answers."""
        exchange = self._open(probe.peer.address, probe, until=probe.deadline)
        self._write(exchange, encode(ping))

    def fetch(self, to: Address, fetch: Fetch, timeout: float) -> None:
        """Send a request of the layer above, and wait `timeout` seconds for the answer."""
        exchange = self._open(to, fetch, until=self.context.now + timeout)
        self._write(exchange, encode(Ping(0, "", fetch=fetch.request)))

    def test(self, to: Address, test: StreamTest, timeout: float) -> None:
        """Send a ping, and wait `timeout` seconds for the ack."""
        exchange = self._open(to, test, until=self.context.now + timeout)
        self._write(exchange, encode(test.ping))

    def _push_pull(self, to: Address, purpose: PushPull) -> None:
        exchange = self._open(to, purpose, until=self.context.now + self.config.tcp_timeout)
        self._write_state(exchange, join=purpose.join is not None)

    def _open(self, to: Address, purpose: Purpose, *, until: float) -> Exchange:
        stream = self._next_stream()
        reader = StreamReader(self.envelope, accepting=False)
        self._streams[stream] = Exchange(stream, to, reader, purpose, self.context.now)
        self.context.metrics.count("memberlist.tcp.connect")
        self.context.timers.call_at(until, self._timed_out, stream)
        self.context.effects.append(Connect(stream, to))
        return self._streams[stream]

    # Writing and reading.

    def _write_state(self, exchange: Exchange, *, join: bool) -> None:
        # Drop the entries of members that ended long ago. One of them may be back without this node
        # knowing, and the peer would take the old entry for a new leave.
        self.table.forget_gone(self.context.now)
        state = self._own_state.encode(self.delegate.local_state(), join=join)
        self.context.metrics.gauge("memberlist.size.local", len(state))
        if self.envelope.compress:
            state = self._own_state.compress(state, self.context.now, join=join)
        self._write(exchange, state)

    def _write(self, exchange: Exchange, body: bytes) -> None:
        purpose = exchange.purpose
        data = seal_stream(
            body,
            self.envelope,
            # Only the side that has opened the stream writes the label.
            calling=not isinstance(purpose, Inbound),
            nonce=self.context.nonce,
            key=purpose.other_key if isinstance(purpose, PushPull) else None,
            label=exchange.reader.label,
        )
        self.context.effects.append(Write(exchange.stream, data))
        self.context.metrics.count("memberlist.tcp.sent", len(data))

    def _read(self, exchange: Exchange) -> None:
        """Read a slice of what has arrived, and act on each complete item.

        A stream that cannot be read is closed; if the fault was in the envelope, a peer that opened
        the stream is sent the reason.
        """
        try:
            items = exchange.reader.read()
        except WireError as error:
            if isinstance(error, EnvelopeError) and isinstance(exchange.purpose, Inbound):
                self._write(exchange, encode(StreamError(str(error))))
            self._unreadable(exchange, error)
            return
        if not self._enforce_byte_limits(exchange):
            return
        for item in items:
            match item:
                case NodeState():
                    exchange.states.append(item)
                case PushPullHead():
                    exchange.head = item
                case UserState(payload):
                    self._state_received(exchange, payload)
                case Ping():
                    self._ping_received(exchange, item)
                case Ack():
                    self._ack_received(exchange, item)
                case UserStream(payload):
                    self._message_received(exchange, payload)
                case StreamError(reason):
                    self._error_received(exchange, reason)
            if exchange.stream not in self._streams:
                return
        if exchange.reader.pending:
            self.context.call_later(SLICE_GAP, self._read_next_slice, exchange.stream)
        elif exchange.end_reason is not None:
            self._ended_early(exchange)

    def _unreadable(self, exchange: Exchange, error: WireError) -> None:
        self._drop(exchange, error)
        if isinstance(error, EnvelopeError) and KEY_UNKNOWN in str(error):
            self.delegate.stream_undecryptable(exchange.peer)
        self._failed(exchange, str(error))

    def _enforce_byte_limits(self, exchange: Exchange) -> bool:
        """Return whether this stream stays open."""
        host = exchange.peer.host
        size = exchange.reader.size
        self.held_bytes.change(host, size - exchange.held)
        exchange.held = size
        # The stream that gives way may be this one, which ends the loop too.
        while exchange.stream in self._streams and (why := self.held_bytes.refusal(host, size)):
            closed = self.held_bytes.giving_way(exchange, self._streams.values())
            self._drop(closed, why)
            self._failed(closed, "too much is being read already")
        return exchange.stream in self._streams

    def _state_received(self, exchange: Exchange, user_state: bytes) -> None:
        assert exchange.head is not None
        if isinstance(exchange.purpose, Probe | Fetch | StreamTest):
            self._abort(exchange, "it answered a ping with its state")
            return
        if isinstance(exchange.purpose, Inbound):
            # The answer goes out before anything is merged, so that a failing merge does not cost
            # the peer its answer (spec/gossip 4.2).
            self._write_state(exchange, join=exchange.head.join)
        self.context.metrics.sample("memberlist.size.remote", exchange.bytes_received)
        refusal = self.listener.state_refusal(exchange)
        self._close(exchange)
        if refusal is not None:
            self.symptoms.drop("state", exchange.peer, refusal)
            self._failed(exchange, refusal)
            return
        self.listener.state_received(exchange, user_state)

    def _ping_received(self, exchange: Exchange, ping: Ping) -> None:
        is_for_this_node = ping.node in ("", self.table.local.name)
        if isinstance(exchange.purpose, Inbound) and is_for_this_node:
            if ping.fetch:
                self._answer_fetch(exchange, ping.fetch)
            else:
                ack = Ack(ping.seq, self.listener.stream_pinged(ping, exchange.peer))
                self._write(exchange, encode(ack))
        # For a stream that the peer has opened, a ping is normal, and no failure is reported.
        self._abort(exchange, "it answered with a ping")

    def _answer_fetch(self, exchange: Exchange, request: bytes) -> None:
        try:
            answer = encode_user_stream(self.delegate.answer_fetch(request))
        except WireError as error:
            self.symptoms.drop("stream", exchange.peer, error)
        else:
            self._write(exchange, answer)

    def _message_received(self, exchange: Exchange, payload: bytes) -> None:
        if isinstance(exchange.purpose, Fetch):
            exchange.purpose.answer = payload
            self._close(exchange)
        else:
            # This is normal on a stream that the peer has opened, for which no failure is reported.
            self._abort(exchange, "it answered with a user message")
            self.delegate.message_received(payload, exchange.peer)

    def _ack_received(self, exchange: Exchange, ack: Ack) -> None:
        purpose = exchange.purpose
        if isinstance(purpose, Fetch):
            # An agent that knows no fetches, such as Serf's, takes the request for a plain ping.
            purpose.is_acked = True
        elif isinstance(purpose, StreamTest):
            purpose.over(ack)
        self._close(exchange)
        if isinstance(purpose, Probe) and ack.seq == purpose.seq:
            purpose.reached_by_stream = True
        elif isinstance(purpose, PushPull):
            self._failed(exchange, "it answered with an ack")

    def _error_received(self, exchange: Exchange, reason: str) -> None:
        self._close(exchange)
        if not self._tries_another_key(exchange, reason):
            if KEY_UNKNOWN in reason:
                self.delegate.stream_undecryptable(exchange.peer)
            self._failed(exchange, f"remote error: {reason}")

    def _tries_another_key(self, exchange: Exchange, error: str) -> bool:
        """Retry a join with another key if the peer lacks the one used. Return whether it does.

        A node that was away while the cluster changed its keys may still have one that is in use.
        """
        purpose = exchange.purpose
        if (
            not isinstance(purpose, PushPull)
            or purpose.join is None
            or KEY_UNKNOWN not in error
            or not self.envelope.seals
        ):
            return False
        for key in self.envelope.keyring.keys:
            if key not in purpose.tried_keys:
                self._push_pull(exchange.peer, PushPull(purpose.join, (*purpose.tried_keys, key)))
                return True
        return False

    # Closing streams.

    def _failed(self, exchange: Exchange, why: str) -> None:
        """Report that a stream opened by this node brought nothing."""
        match exchange.purpose:
            case PushPull(join=JoinRun() as run):
                run.failed(f"Failed to join {exchange.peer.host}: {why}")
                self.join_next(run)
            case PushPull():
                self.symptoms.exchange_failed()
                self.context.log.warning("State exchange with %s failed: %s", exchange.peer, why)
            case StreamTest(_, over):
                over(why)
            case Inbound() | Probe() | Fetch():
                # Nobody here waits for an inbound stream, a probe ends by its own timer, and
                # `_forget` has told the fetch already.
                pass

    def _ended_early(self, exchange: Exchange) -> None:
        """Handle a stream that the peer or an error has ended before it was complete."""
        assert exchange.end_reason is not None
        self._forget(exchange)
        self._failed(exchange, exchange.end_reason)

    def _abort(self, exchange: Exchange, why: str) -> None:
        self._close(exchange)
        self._failed(exchange, why)

    def _close(self, exchange: Exchange) -> None:
        self._forget(exchange)
        self.context.effects.append(Close(exchange.stream))

    def _forget(self, exchange: Exchange) -> None:
        """Forget a stream, free its place, bytes and timers, and tell a fetch that it is over."""
        del self._streams[exchange.stream]
        if isinstance(exchange.purpose, PushPull):
            elapsed = self.context.now - exchange.opened_at
            self.context.metrics.sample("memberlist.pushPullNode", elapsed)
        self._places.give_back(exchange.stream)
        self.held_bytes.change(exchange.peer.host, -exchange.held)
        self.context.timers.cancel_call(self._timed_out, exchange.stream)
        self.context.timers.cancel_call(self._read_next_slice, exchange.stream)
        if isinstance(exchange.purpose, Fetch):
            exchange.purpose.over(exchange.purpose)

    def _take_place(self, stream: StreamId, peer: Address) -> str | None:
        """Give an accepted stream a place, if need be another's. Return why it gets none."""
        giving_way = self._places.giving_way(peer.host, self.context.now)
        if giving_way is not None:
            self._drop(self._streams[giving_way], "it gives its place to another host or stream")
        return self._places.take(stream, peer.host, self.context.now)

    def _drop(self, exchange: Exchange, why: object) -> None:
        """Close a stream whose input is not taken, and count and log that."""
        self._close(exchange)
        self.symptoms.drop("stream", exchange.peer, why)

    def _next_stream(self) -> StreamId:
        self._last_stream_id += 1
        return self._last_stream_id
