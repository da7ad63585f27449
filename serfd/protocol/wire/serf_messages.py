"""The messages of the Serf layer: intents, user events, queries, responses, keys, relays.

They travel inside user messages and push/pulls of the gossip layer; conflict and key messages
travel inside the payloads of queries. A message is a type byte and one msgpack map. Source:
spec/serf 1-4, 11, 12.

Named tuples compare as tuples: tell messages apart by type.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple, TypeAlias

from serfd.base.errors import WireError
from serfd.protocol.wire.gomsgpack import (
    NIL,
    Fields,
    as_bytes,
    as_string,
    boolean,
    lamport_time,
    pack,
    raw,
    raws,
    signed,
    string,
    strings,
    submap,
    u8,
    u16,
    u32,
    unpack,
    unpack_head,
)
from serfd.protocol.wire.message_form import Field, Form, IfEmpty
from serfd.protocol.wire.push_pull_state import PUSH_PULL, PushPullState, decode_state, encode_state

LEAVE = 0
JOIN = 1
USER_EVENT = 3
QUERY = 4
QUERY_RESPONSE = 5
CONFLICT_RESPONSE = 6
KEY_REQUEST = 7
KEY_RESPONSE = 8
RELAY = 9
GOSSIPED = (LEAVE, JOIN, USER_EVENT, QUERY, QUERY_RESPONSE, RELAY)
"""The types that packets carry; all others travel in state exchanges or inside queries."""

WANTS_ACK = 1
"""Flag of a query."""
IS_ACK = 1
"""Flag of a query response."""
NO_BROADCAST = 2
"""Flag of a query that must not be spread further."""
WANTS_FAILURES = 4
"""Flag of a query whose asker understands `IS_FAILURE`. Only serfd sets it (spec/serf 11.8)."""
IS_FAILURE = 4
"""Flag of a query response, together with `IS_ACK`: its payload says why a handler has failed."""

_TAGS_HEAD = b"\xff"
"""What stands before the tags in a node's metadata, from Serf protocol 3 on."""
_TAGS_PROTOCOL = 3
_ROLE = "role"
"""The only tag that a node with an older protocol has."""


class LeaveIntent(NamedTuple):
    """`node` leaves, or another node reports that it has left."""

    ltime: int
    node: str
    prune: bool = False
    """Whether to forget the node completely."""


class JoinIntent(NamedTuple):
    """`node` has joined."""

    ltime: int
    node: str


class UserEventMessage(NamedTuple):
    """An event that a user sent to the cluster."""

    ltime: int
    name: str
    payload: bytes
    coalesce: bool
    """Whether only the newest of several events with this name matters."""
    previous: bytes = b""
    """Names the sender's previous event. Serf sends none, ignores it, and passes it on."""


class QueryMessage(NamedTuple):
    """A query to the cluster."""

    ltime: int
    id: int
    addr: bytes
    """The address for answers, 4 or 16 bytes."""
    port: int
    source_node: str
    filters: tuple[bytes, ...]
    """Each one encoded; only members that match all of them answer."""
    flags: int
    relay_factor: int
    """How many other members should relay each answer."""
    timeout_ns: int
    name: str
    payload: bytes


class QueryResponse(NamedTuple):
    """An answer to a query, or an ack that the query has arrived."""

    ltime: int
    id: int
    sender: str
    flags: int
    payload: bytes


class ConflictMember(NamedTuple):
    """A member as another member knows it."""

    name: str
    addr: bytes
    port: int
    tags: dict[str, str]
    status: int
    versions: bytes
    """Six numbers: memberlist protocol min, max, current; Serf protocol min, max, current."""


class ConflictResponse(NamedTuple):
    """What a member knows about a disputed name; None: it does not know the name."""

    member: ConflictMember | None


class KeyRequest(NamedTuple):
    """The key to install, use or remove; empty in a request to list all keys."""

    key: bytes

    def __repr__(self) -> str:
        """Show the length of the key, not the key."""
        return f"KeyRequest(<{len(self.key)} bytes>)"


class KeyResponse(NamedTuple):
    """A member's answer to a key request."""

    result: bool
    message: str
    keys: list[str]
    """All keys of the member in base64, if the request was to list them."""
    primary_key: str
    """The key with which it encrypts, in base64."""

    def __repr__(self) -> str:
        """Show the number of keys, not the keys."""
        return f"KeyResponse({self.result}, {self.message!r}, <{len(self.keys)} keys>)"


class Relay(NamedTuple):
    """A message to be passed on unchanged."""

    addr: bytes
    """4 or 16 bytes."""
    port: int
    name: str
    """The node that the message is for."""
    inner: bytes
    """A complete Serf message."""


SerfMessage: TypeAlias = (
    LeaveIntent
    | JoinIntent
    | PushPullState
    | UserEventMessage
    | QueryMessage
    | QueryResponse
    | ConflictResponse
    | KeyRequest
    | KeyResponse
    | Relay
)
"""The messages with the type bytes 0 to 9."""


def encode(message: SerfMessage) -> bytes:
    """The bytes of a message, type byte included, as a real agent writes them."""
    return _ENCODERS[type(message)](message)


def decode(data: bytes, expected: Collection[int] = ()) -> SerfMessage:
    """Read one message, type byte included.

    `expected`: the types that have a place where the message was found; none: any type. Others are
    refused without being decoded: a state of 60 kB takes 50 ms, and must be read in steps.

    Raises WireError for unknown or unexpected types, invalid bodies, and Lamport times above
    `LTIME_MAX`.
    """
    if not data:
        raise WireError("an empty Serf message")
    if expected and data[0] not in expected:
        raise WireError(f"a Serf message of type {data[0]}, which has no place here")
    decoder = _DECODERS.get(data[0])
    if decoder is None:
        raise WireError(f"unknown Serf message type {data[0]}")
    return decoder(data[1:])


def encode_tags(tags: Mapping[str, str], *, protocol: int) -> bytes:
    """A node's metadata: its tags; in Serf protocol 2 only the value of `role` (spec/serf 3)."""
    if protocol < _TAGS_PROTOCOL:
        return as_bytes(tags.get(_ROLE, ""))
    return _TAGS_HEAD + pack(_sorted(tags))


def decode_tags(meta: bytes) -> dict[str, str]:
    """Read a node's metadata. Tags that cannot be read are empty (spec/serf 3)."""
    if not meta.startswith(_TAGS_HEAD):
        return {_ROLE: meta.decode("utf-8", "surrogateescape")}
    try:
        return _tags(unpack(meta[len(_TAGS_HEAD) :], "tags"), "tags")
    except WireError:
        return {}


READS_NOTHING = b"\xc1\x01"
"""Begins the trailer after a member's tags, which lists the services that it routes by, so that
drains wait for it. Alone, it lists none (spec/draining 1)."""


def after_tags(meta: bytes) -> bytes:
    """Return what follows the tags in a node's metadata. Serf ignores it, and passes it on."""
    if not meta.startswith(_TAGS_HEAD):
        return b""
    try:
        return unpack_head(meta[len(_TAGS_HEAD) :], "tags")[1]
    except WireError:
        return b""


def _sorted(tags: Mapping[str, str]) -> dict[str, str]:
    """The tags in the order of a real agent."""
    return {name: tags[name] for name in sorted(tags, key=as_bytes)}


def _tags(fields: Fields, what: str) -> dict[str, str]:
    return {as_string(name, what, b"Tags"): string(fields, what, name) for name in fields}


# Readers of fields.


def _filters(fields: Fields, what: str, key: bytes) -> tuple[bytes, ...]:
    return tuple(raws(fields, what, key))


# How most messages are written. The fields are in the order of the named tuple.

_SIMPLE: tuple[Form[Any], ...] = (
    Form(
        LEAVE,
        "leave intent",
        LeaveIntent,
        Field("LTime", lamport_time),
        Field("Node", string),
        Field("Prune", boolean),
    ),
    Form(JOIN, "join intent", JoinIntent, Field("LTime", lamport_time), Field("Node", string)),
    Form(
        USER_EVENT,
        "user event",
        UserEventMessage,
        Field("LTime", lamport_time),
        Field("Name", string),
        Field("Payload", raw, IfEmpty.NIL),
        Field("CC", boolean),
        Field("Prev", raw, IfEmpty.OMITTED),
    ),
    Form(
        QUERY,
        "query",
        QueryMessage,
        Field("LTime", lamport_time),
        Field("ID", u32),
        Field("Addr", raw),
        Field("Port", u16),
        Field("SourceNode", string),
        Field("Filters", _filters, IfEmpty.NIL),
        Field("Flags", u32),
        Field("RelayFactor", u8),
        Field("Timeout", signed),
        Field("Name", string),
        Field("Payload", raw, IfEmpty.NIL),
    ),
    Form(
        QUERY_RESPONSE,
        "query response",
        QueryResponse,
        Field("LTime", lamport_time),
        Field("ID", u32),
        Field("From", string),
        Field("Flags", u32),
        Field("Payload", raw, IfEmpty.NIL),
    ),
    Form(KEY_REQUEST, "key request", KeyRequest, Field("Key", raw)),
    Form(
        KEY_RESPONSE,
        "key response",
        KeyResponse,
        Field("Result", boolean),
        Field("Message", string),
        Field("Keys", strings, IfEmpty.NIL),
        Field("PrimaryKey", string),
    ),
)

# Messages that are not just one flat map.

_CONFLICT_RESPONSE_HEAD = bytes((CONFLICT_RESPONSE,))
_RELAY_HEAD = bytes((RELAY,))

_VERSION_FIELDS = (
    "ProtocolMin",
    "ProtocolMax",
    "ProtocolCur",
    "DelegateMin",
    "DelegateMax",
    "DelegateCur",
)


def _encode_conflict_response(message: ConflictResponse) -> bytes:
    member = message.member
    if member is None:
        return _CONFLICT_RESPONSE_HEAD + NIL
    fields: dict[str, object] = {
        "Addr": member.addr,
        "Name": member.name,
        "Port": member.port,
        "Status": member.status,
        "Tags": _sorted(member.tags),
        **dict(zip(_VERSION_FIELDS, member.versions, strict=True)),
    }
    return _CONFLICT_RESPONSE_HEAD + pack(dict(sorted(fields.items())))


def _conflict_response(body: bytes) -> ConflictResponse:
    if body.startswith(NIL):
        return ConflictResponse(None)
    what = "conflict response"
    fields = unpack(body, what)
    return ConflictResponse(
        ConflictMember(
            string(fields, what, b"Name"),
            raw(fields, what, b"Addr"),
            u16(fields, what, b"Port"),
            _tags(submap(fields, what, b"Tags"), what),
            signed(fields, what, b"Status"),
            bytes(u8(fields, what, name.encode()) for name in _VERSION_FIELDS),
        )
    )


def _encode_relay(message: Relay) -> bytes:
    target = {"IP": message.addr, "Port": message.port, "Zone": ""}
    return _RELAY_HEAD + pack({"DestAddr": target, "DestName": message.name}) + message.inner


def _relay(body: bytes) -> Relay:
    fields, inner = unpack_head(body, "relay")
    target = submap(fields, "relay", b"DestAddr")
    return Relay(
        raw(target, "relay", b"IP"),
        u16(target, "relay", b"Port"),
        string(fields, "relay", b"DestName"),
        inner,
    )


_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    PushPullState: encode_state,
    ConflictResponse: _encode_conflict_response,
    Relay: _encode_relay,
    **{form.kind: form.encode for form in _SIMPLE},
}
_DECODERS: dict[int | None, Callable[[bytes], SerfMessage]] = {
    PUSH_PULL: decode_state,
    CONFLICT_RESPONSE: _conflict_response,
    RELAY: _relay,
    **{form.number: form.decode for form in _SIMPLE},
}
