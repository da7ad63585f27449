"""One node under test: its inputs, its effects, and what it sends, decoded."""

from collections.abc import Sequence
from random import Random
from typing import Any

import msgspec

from serfd.base.errors import CommandError
from serfd.config.settings import PROFILES, Config
from serfd.events import MemberEvent, Query, UserEvent
from serfd.protocol.effects import Address, Close, Connect, Emit, Finish, SendPacket, Write
from serfd.protocol.gossip.peer import State
from serfd.protocol.serf.node import Node
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.serf_messages import SerfMessage, decode
from serfd.protocol.wire.serf_messages import encode as encode_serf
from serfd.protocol.wire.stream import StreamReader
from serfd.protocol.wire.swim_messages import Ack, Alive, Message, Ping, User, encode
from tests.peer_stream import seal_as_peer

VSN = bytes((1, 5, 2, 2, 5, 5))
PLAIN = Envelope(compress=False)


def address(name: str) -> Address:
    """`n7` is 10.0.0.7:7946."""
    return Address(f"10.0.0.{int(name[1:])}", 7946)


class OneNode:
    """A `Node` named n1, with its own clock; the test plays all other nodes."""

    def __init__(self, *others: str, profile: str = "lan", **settings: Any) -> None:
        """`others`: members that are alive at the start. `settings`: those of `Config`.

        Besides, `keys` are those of the keyring, and `remembered` the lines of the snapshot file.
        """
        gossip = msgspec.structs.replace(PROFILES[profile], **settings.pop("gossip", {}))
        settings.setdefault("disable_coordinates", True)
        self.keyring = keyring = Keyring(settings.pop("keys", ()))
        remembered = settings.pop("remembered", None)
        compress = settings.pop("compress", False)
        config = Config(gossip=gossip, enable_compression=compress, **settings)
        self.now = 0.0
        label = config.cluster_label.encode()
        self.envelope = Envelope(compress=False, keyring=keyring, label=label)
        self.codec = PacketCodec(self.envelope)
        self.sent: list[tuple[str, Message]] = []
        self.effects: list[Any] = []
        self.node = Node(
            config, name="n1", addr=bytes((10, 0, 0, 1)), port=7946, keyring=keyring,
            now=0.0, rng=Random(7), nonce=lambda: bytes(12),
            remembered=remembered,
        )  # fmt: skip
        for name in others:
            self.hear(self.alive(name), source=name)

    # Inputs.

    @staticmethod
    def alive(name: str, incarnation: int = 1, meta: bytes = b"\xff\x80", **fields: Any) -> Alive:
        """Return a rumour that a member is alive; `fields` are those that differ."""
        host = bytes((10, 0, 0, int(name[1:])))
        return Alive(incarnation, name, host, 7946, meta, VSN)._replace(**fields)

    def hear(self, *messages: Message, source: str = "n2") -> None:
        """Receive one packet with these messages."""
        data = self.codec.seal([encode(m) for m in messages], crc=False, nonce=lambda: bytes(12))
        self.hear_bytes(data, source)

    def hear_serf(self, *messages: SerfMessage, source: str = "n2") -> None:
        """Receive one packet with these messages of the Serf layer."""
        self.hear(*[User(encode_serf(message)) for message in messages], source=source)

    def hear_bytes(self, data: bytes, source: str = "n2") -> None:
        """Receive a packet."""
        self.node.packet_received(self.now, data, address(source))
        self.collect()

    def merge(
        self, state: PushPullState, *, join: bool = False, asked: bool = False, source: str = "n2"
    ) -> int:
        """Merge Serf's part of a peer's state, as `merge_remote_state`. Return the steps."""
        steps = self.node.layer.merge_remote_state(
            encode_serf(state), address(source), join=join, asked=asked
        )
        count = len(list(steps))
        self.collect()
        return count

    def learn_clocks(self, queries: int = 0, *, events: int = 0, asked: bool = True) -> None:
        """Merge a state with the Lamport times of the cluster's next query and event."""
        self.merge(PushPullState(0, {}, [], events, [], queries), join=True, asked=asked)

    def run_until(self, now: float, *, answering: Sequence[str] = ()) -> None:
        """Let time pass; the members in `answering` acknowledge every ping immediately."""
        while (due := self.node.next_wakeup()) is not None and due <= now:
            self.now = max(self.now, due)
            self.node.wake(self.now)
            before = len(self.sent)
            self.collect()
            for to, message in self.sent[before:]:
                if isinstance(message, Ping) and to in answering:
                    self.hear(Ack(message.seq), source=to)
        self.now = now

    # Outputs.

    def collect(self) -> None:
        """Take the node's effects, and open the packets among them."""
        for effect in self.node.take_effects():
            self.effects.append(effect)
            if isinstance(effect, SendPacket):
                messages, faults = self.codec.open(effect.data)
                assert not faults
                assert len(effect.data) <= 1405
                self.sent += [(f"n{effect.to.host.rpartition('.')[2]}", m) for m in messages]

    def take[T](self, kind: type[T]) -> list[tuple[str, T]]:
        """Return the messages of this kind sent since the last call, with their recipients.

        All other messages are dropped.
        """
        found: list[tuple[str, T]] = [(to, m) for to, m in self.sent if isinstance(m, kind)]
        self.sent.clear()
        return found

    def take_serf[T](self, kind: type[T]) -> list[tuple[str, T]]:
        """Do the same for the messages of the Serf layer."""
        decoded = [(to, decode(user.payload)) for to, user in self.take(User)]
        found: list[tuple[str, T]] = [(to, m) for to, m in decoded if isinstance(m, kind)]
        return found

    def gossiped[T](self, kind: type[T]) -> list[T]:
        """Do the same, but return each message once, without its recipients."""
        return list(dict.fromkeys(m for _, m in self.take_serf(kind)))

    def take_effects[T](self, kind: type[T]) -> list[T]:
        """Return the effects of this kind since the last call; all others are dropped."""
        self.collect()
        found = [effect for effect in self.effects if isinstance(effect, kind)]
        self.effects.clear()
        return found

    def events(self) -> list[tuple[str, list[str]]]:
        """Return the member events since the last call: what happened to which members."""
        events = [e.event for e in self.take_effects(Emit)]
        return [(e.name, [m.name for m in e.members]) for e in events if type(e) is MemberEvent]

    def user_events(self) -> list[UserEvent]:
        """Return the user events that were emitted since the last call."""
        return [e.event for e in self.take_effects(Emit) if type(e.event) is UserEvent]

    def queries(self) -> list[Query]:
        """Return the queries that were emitted since the last call."""
        return [e.event for e in self.take_effects(Emit) if type(e.event) is Query]

    def results(self) -> list[Any]:
        """Return the results of the commands that finished since the last call."""
        return [e.result for e in self.take_effects(Finish)]

    def refusal(self) -> str:
        """Return the error of the one command that finished since the last call."""
        (error,) = self.results()
        assert isinstance(error, CommandError)
        return str(error)

    def statuses(self) -> dict[str, str]:
        """Return the status of each member."""
        return {m.name: m.status.text for m in self.node.members()}

    def stat(self, name: str) -> str:
        """Return one of the node's `stats`."""
        return self.node.stats()[name]

    def state(self) -> PushPullState:
        """Return Serf's part of the state that this node sends in an exchange."""
        state = decode(self.node.layer.local_state())
        assert isinstance(state, PushPullState)
        return state

    # Streams.

    def accept(
        self, body: bytes, *, source: str = "n2", pieces: int = 65536, envelope: Envelope = PLAIN
    ) -> list[Any]:
        """Let a peer connect and send this request in its envelope; return what it reads back."""
        stream = self.node.stream_opened(self.now, address(source))
        data = seal_as_peer(body, envelope, calling=True, nonce=lambda: bytes(12))
        for i in range(0, len(data), pieces):
            self.node.stream_received(self.now, stream, data[i : i + pieces])
        return self.answer_on(stream, envelope)

    def answer_on(self, stream: int, envelope: Envelope = PLAIN) -> list[Any]:
        """Return what the node wrote to a stream."""
        reader = StreamReader(envelope, accepting=False)
        self.effects.clear()
        self.collect()
        for effect in self.effects:
            if isinstance(effect, Write) and effect.stream == stream:
                reader.feed(effect.data)
        items = reader.read()
        while reader.pending:
            items += reader.read()
        return items

    def connects(self) -> list[tuple[int, str]]:
        """Return the streams that the node opened since the last call: number and peer."""
        opened = self.take_effects(Connect)
        return [(e.stream, f"n{e.to.host.rpartition('.')[2]}") for e in opened]

    def reply(self, stream: int, body: bytes, *, envelope: Envelope = PLAIN) -> None:
        """Let the peer of a stream that the node opened send its answer."""
        data = seal_as_peer(body, envelope, calling=False, nonce=lambda: bytes(12))
        self.node.stream_received(self.now, stream, data)
        self.collect()

    def closed(self) -> list[int]:
        """Return the streams that the node closed."""
        self.collect()
        return [effect.stream for effect in self.effects if isinstance(effect, Close)]


def state(one: OneNode, name: str) -> State:
    """Return the state of a member in the node's table."""
    peer = one.node.memberlist.table.get(name)
    assert peer is not None
    return peer.state


def health(one: OneNode) -> int:
    return one.node.memberlist.health_score
