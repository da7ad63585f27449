"""The messages of the gossip layer: ping, ack, suspect, alive, dead, push/pull and the like.

A message is a type byte and a body, which is nearly always one msgpack map. Source:
spec/gossip 2.2.

The classes are named tuples because a busy node makes thousands a second. They compare as tuples,
so a `Suspect` can equal a `Dead`: tell them apart by type.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, NamedTuple, TypeAlias

from serfd.base.errors import WireError
from serfd.protocol.wire.gomsgpack import (
    Fields,
    as_bytes,
    boolean,
    pack,
    raw,
    signed,
    string,
    u16,
    u32,
    unpack,
)
from serfd.protocol.wire.message_form import Field, Form, IfEmpty

PING = 0
INDIRECT_PING = 1
ACK = 2
SUSPECT = 3
ALIVE = 4
DEAD = 5
PUSH_PULL = 6
COMPOUND = 7
USER = 8
COMPRESS = 9
ENCRYPT = 10
NACK = 11
HAS_CRC = 12
ERR = 13
HAS_LABEL = 244

USER_HEAD = bytes((USER,))
"""What stands before the payload of a `User` in a packet."""

NODES_MAX = 1 << 20
"""Node states in one push/pull (spec/gossip 4.3)."""

NAME_SIZE_MAX = 255
"""Bytes of a member's name. Host names fit; a probe contains the name and must fit a datagram."""
_SURELY_SHORT = NAME_SIZE_MAX // 4
"""Characters that never take more bytes than a name may have."""

USER_BYTES_MAX = 20 << 20
"""Bytes of user state or of a user message on a stream (spec/gossip 4.3)."""

_SHARED_SIZE_MAX = 512
"""Bytes of metadata or versions up to which equal ones are kept once."""


class Ping(NamedTuple):
    """Is the node alive? It answers with an `Ack` with the same number."""

    seq: int
    node: str
    """The name of the node that should answer; if it is empty, every node does."""
    source_addr: bytes = b""
    """The sender's advertised address, 4 or 16 bytes; empty if the sender does not give it."""
    source_port: int = 0
    source_node: str = ""
    ballot: bytes = b""
    """serfd's own field, which other agents ignore: see `extensions/leases/votes.py`."""
    watch: bytes = b""
    """Likewise: see `serfd.protocol.wire.watch_messages`."""
    fetch: bytes = b""
    """Likewise, on streams: see `serfd.protocol.wire.service_messages`."""
    exam: bytes = b""
    """Likewise: see `serfd.protocol.extensions.examiner`."""
    question: bytes = b""
    """Likewise: see `serfd.protocol.extensions.questions`."""


class IndirectPing(NamedTuple):
    """A request to ping another node on the sender's behalf."""

    seq: int
    target: bytes
    """The address to probe, 4 or 16 bytes."""
    port: int
    """0 stands for the receiver's own port."""
    node: str
    nack: bool
    """Whether the sender wants a `Nack` if no ack arrives in time."""
    source_addr: bytes = b""
    source_port: int = 0
    source_node: str = ""


class Ack(NamedTuple):
    """The answer to a ping, sent directly or relayed."""

    seq: int
    payload: bytes = b""
    """Serf's network coordinate, in the answer to a direct ping over UDP."""


class Nack(NamedTuple):
    """The answer to an indirect ping if the target has not answered the relaying node in time."""

    seq: int


class StreamError(NamedTuple):
    """The answer on a stream to a request that could not be opened."""

    reason: str


class Suspect(NamedTuple):
    """The accuser got no answer from `node`."""

    incarnation: int
    node: str
    accuser: str


class Alive(NamedTuple):
    """`node` is alive, at this address and with this metadata."""

    incarnation: int
    node: str
    addr: bytes
    """Exactly as received; compared and passed on as bytes (spec/gossip 13.2)."""
    port: int
    """0 stands for the receiver's own port."""
    meta: bytes
    """Serf's tags, encoded."""
    vsn: bytes
    """Six numbers: memberlist protocol min, max, current; Serf protocol min, max, current."""


class Dead(NamedTuple):
    """The accuser declares `node` dead; if `node` is its own accuser, it has left."""

    incarnation: int
    node: str
    accuser: str


class User(NamedTuple):
    """A message of the layer above, opaque here."""

    payload: bytes


class NodeState(NamedTuple):
    """One node in a push/pull."""

    name: str
    addr: bytes
    """Exactly as received, as in `Alive`."""
    port: int
    meta: bytes
    incarnation: int
    state: int
    """0 alive, 1 suspect, 2 dead, 3 left."""
    vsn: bytes


class PushPullHead(NamedTuple):
    """The head of a push/pull: what follows."""

    nodes: int
    """The number of node states."""
    user_state_len: int
    """Bytes of user state after the node states."""
    join: bool
    """Whether this exchange was started by a join."""


Message: TypeAlias = Ping | IndirectPing | Ack | Nack | Suspect | Alive | Dead | User
"""What a packet can carry."""


def encode(message: Message | StreamError) -> bytes:
    """The bytes of a message, type byte included, as a real agent writes them."""
    return _ENCODERS[type(message)](message)


def decode(data: bytes) -> Message:
    """Read one message as a packet carries it, type byte included.

    Raises WireError for envelopes, for messages that belong on streams, and for invalid bodies.
    """
    if not data:
        raise WireError("an empty message")
    decoder = _DECODERS.get(data[0])
    if decoder is None:
        raise WireError(f"message type {data[0]} has no place in a packet")
    return decoder(data[1:])


def encode_node_state(state: NodeState) -> bytes:
    """One node state of a push/pull.

    A literal, because a push/pull has thousands of them, and a `Form` takes a third longer.
    """
    name, addr, port, meta, incarnation, number, vsn = state
    return pack(
        {
            b"Addr": addr,
            b"Incarnation": incarnation,
            b"Meta": meta or None,
            b"Name": name,
            b"Port": port,
            b"State": number,
            b"Vsn": vsn,
        }
    )


def encode_push_pull(nodes: Iterable[NodeState], user_state: bytes, *, join: bool) -> bytes:
    """The body of a push/pull stream, type byte included (spec/gossip 4.2)."""
    states = [encode_node_state(node) for node in nodes]
    return join_push_pull(len(states), b"".join(states), user_state, join=join)


def join_push_pull(count: int, states: bytes, user_state: bytes, *, join: bool) -> bytes:
    """The body of a push/pull stream from `count` states that are encoded already."""
    head = PushPullHead(count, len(user_state), join)
    return b"".join((_PUSH_PULL.encode(head), states, user_state))


def encode_user_stream(payload: bytes) -> bytes:
    """A user message as streams carry it, type byte included (spec/gossip 3.7)."""
    return USER_HEAD + pack({"UserMsgLen": len(payload)}) + payload


def decode_user_length(body: bytes) -> int:
    """Read the length of a user message on a stream from the map before it. Raises WireError."""
    return _user_length(unpack(body, "user message"), "user message", b"UserMsgLen")


def name_fault(name: str) -> str | None:
    """Why no member can have this name, or None."""
    if len(name) <= _SURELY_SHORT:
        return None
    size = len(as_bytes(name))
    if size <= NAME_SIZE_MAX:
        return None
    return f"its name has {size} bytes, at most {NAME_SIZE_MAX} are possible"


# Readers of fields.


def _name(fields: Fields, what: str, key: bytes) -> str:
    """A member's name of at most `NAME_SIZE_MAX` bytes."""
    value = fields.get(key, b"")
    if type(value) is bytes and len(value) <= NAME_SIZE_MAX:
        return value.decode("utf-8", "surrogateescape")
    name = string(fields, what, key)
    fault = name_fault(name)
    if fault is not None:
        raise WireError(f"{what}: {key.decode()}: {fault}")
    return name


def _shared(fields: Fields, what: str, key: bytes) -> bytes:
    """Bytes that many nodes have in common, such as tags and versions; equal ones are kept once."""
    value = fields.get(key, b"")
    if type(value) is bytes and len(value) <= _SHARED_SIZE_MAX:
        return _one_copy(value)
    return raw(fields, what, key)


@lru_cache(maxsize=1024)
def _one_copy(value: bytes) -> bytes:
    return value


def _node_count(fields: Fields, what: str, key: bytes) -> int:
    count = signed(fields, what, key)
    if not 0 <= count <= NODES_MAX:
        raise WireError(f"{what} announces {count} nodes, at most {NODES_MAX} allowed")
    return count


def _user_length(fields: Fields, what: str, key: bytes) -> int:
    length = signed(fields, what, key)
    if not 0 <= length <= USER_BYTES_MAX:
        raise WireError(
            f"{what}: {key.decode()} is {length}, at most {USER_BYTES_MAX} bytes allowed"
        )
    return length


# How each message is written. The fields are in the order of the named tuple.

_SOURCE = (
    Field("SourceAddr", raw, IfEmpty.OMITTED),
    Field("SourcePort", u16, IfEmpty.OMITTED),
    Field("SourceNode", _name, IfEmpty.OMITTED),
)
_ACCUSATION = (Field("Incarnation", u32), Field("Node", _name), Field("From", _name))
_PING = Form(
    PING,
    "ping",
    Ping,
    Field("SeqNo", u32),
    Field("Node", _name),
    *_SOURCE,
    Field("Ballot", raw, IfEmpty.OMITTED),
    Field("Watch", raw, IfEmpty.OMITTED),
    Field("Fetch", raw, IfEmpty.OMITTED),
    Field("Exam", raw, IfEmpty.OMITTED),
    Field("Question", raw, IfEmpty.OMITTED),
    repeats=True,  # heartbeats do
)
_INDIRECT_PING = Form(
    INDIRECT_PING,
    "indirect ping",
    IndirectPing,
    Field("SeqNo", u32),
    Field("Target", raw),
    Field("Port", u16),
    Field("Node", _name),
    Field("Nack", boolean),
    *_SOURCE,
)
_ACK = Form(ACK, "ack", Ack, Field("SeqNo", u32), Field("Payload", raw, IfEmpty.NIL))
_NACK = Form(NACK, "nack", Nack, Field("SeqNo", u32))
_SUSPECT = Form(SUSPECT, "suspect", Suspect, *_ACCUSATION, repeats=True)
_ALIVE = Form(
    ALIVE,
    "alive",
    Alive,
    Field("Incarnation", u32),
    Field("Node", _name),
    Field("Addr", raw),
    Field("Port", u16),
    Field("Meta", _shared, IfEmpty.NIL),
    Field("Vsn", _shared),
    repeats=True,
)
_DEAD = Form(DEAD, "dead", Dead, *_ACCUSATION, repeats=True)
_STREAM_ERROR = Form(ERR, "err", StreamError, Field("Error", string))
_PUSH_PULL = Form(
    PUSH_PULL,
    "push/pull",
    PushPullHead,
    Field("Nodes", _node_count),
    Field("UserStateLen", _user_length),
    Field("Join", boolean),
)
_NODE_STATE = Form(
    None,
    "node state",
    NodeState,
    Field("Name", string),
    Field("Addr", raw),
    Field("Port", u16),
    Field("Meta", _shared, IfEmpty.NIL),
    Field("Incarnation", u32),
    Field("State", signed),
    Field("Vsn", _shared),
    repeats=True,
)

# These read the body of one kind of message, without its type byte. They raise WireError.
decode_ping = _PING.decode
decode_ack = _ACK.decode
decode_stream_error = _STREAM_ERROR.decode
decode_push_pull_head = _PUSH_PULL.decode
decode_node_state = _NODE_STATE.decode

_IN_PACKETS: tuple[Form[Any], ...] = (
    _PING,
    _INDIRECT_PING,
    _ACK,
    _NACK,
    _SUSPECT,
    _ALIVE,
    _DEAD,
)


def _encode_user(message: User) -> bytes:
    return USER_HEAD + message.payload


def _encode_alive(message: Alive) -> bytes:
    """A literal, as in `encode_node_state`: a merge of clusters makes thousands of these."""
    incarnation, name, addr, port, meta, vsn = message
    return _ALIVE_HEAD + pack(
        {
            b"Addr": addr,
            b"Incarnation": incarnation,
            b"Meta": meta or None,
            b"Node": name,
            b"Port": port,
            b"Vsn": vsn,
        }
    )


_ALIVE_HEAD = bytes((ALIVE,))
_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    User: _encode_user,
    StreamError: _STREAM_ERROR.encode,
    **{form.kind: form.encode for form in _IN_PACKETS},
    Alive: _encode_alive,
}
_DECODERS: dict[int | None, Callable[[bytes], Message]] = {
    USER: User,
    **{form.number: form.decode for form in _IN_PACKETS},
}
