"""RPC messages: requests are read strictly, replies and records written byte for byte as by Serf.

See spec/rpc 1 and 4 to 8. A request is a header, followed by a body if its command has one.
"""

from array import array
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Any, Final, NamedTuple, TypeAlias

import msgpack

from serfd.base.errors import SerfdError
from serfd.base.text import ANY_TEXT
from serfd.config.instance_fields import later_values
from serfd.events import Instance, Member, MemberEvent, Query, QueryAnswer, UserEvent
from serfd.protocol.serf.coordinates import Coordinate
from serfd.protocol.serf.keys import LIST, KeyResult
from serfd.protocol.serf.query_values import QueryFailure

Reader: TypeAlias = Callable[[object], Any]
"""Converts a decoded value to the right type; None becomes the zero value."""

Fields: TypeAlias = Sequence[tuple[str, Reader]]
"""A body's fields in the order of Serf's declaration: the name in the message, and the reader."""


class BadRequest(SerfdError):
    """A request without a reply: the connection is closed and the reason logged (spec/rpc 3)."""


class Header(NamedTuple):
    """The header of a request."""

    command: str
    seq: int
    """Chosen by the client and repeated in replies and records; 0 to 2⁶⁴-1."""


# Readers for the types of fields (spec/rpc 4). They raise BadRequest.


def string(value: object) -> str:
    """Read a string, which may also be sent as bytes. Bytes that are not UTF-8 are kept."""
    if isinstance(value, str):
        return value
    if value is None:
        return ""
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")
    raise _unexpected("a string", value)


def octets(value: object) -> bytes:
    """Read bytes, which may also be sent as a string."""
    if value is None:
        return b""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape")
    raise _unexpected("bytes", value)


def boolean(value: object) -> bool:
    """Read a boolean."""
    if value is None:
        return False
    if isinstance(value, bool):
        return value
    raise _unexpected("a bool", value)


def integer(least: int, most: int) -> Reader:
    """Return a reader for integers from `least` to `most` inclusive."""

    def read(value: object) -> int:
        if value is None:
            return 0
        if isinstance(value, int) and not isinstance(value, bool) and least <= value <= most:
            return value
        raise _unexpected(f"an integer from {least} to {most}", value)

    return read


U8: Final = integer(0, 255)
I32: Final = integer(-(2**31), 2**31 - 1)
I64: Final = integer(-(2**63), 2**63 - 1)
U64: Final = integer(0, 2**64 - 1)


def strings(value: object) -> list[str]:
    """Read a list of strings."""
    if value is None:
        return []
    if isinstance(value, list):
        return [string(item) for item in value]
    raise _unexpected("a list of strings", value)


def string_map(value: object) -> dict[str, str]:
    """Read a map from strings to strings."""
    if value is None:
        return {}
    if isinstance(value, dict):
        return {string(key): string(item) for key, item in value.items()}
    raise _unexpected("a map of strings", value)


def read_header(value: object, last: Header) -> Header:
    """Read a header. Missing fields are as in the `last` header (spec/rpc 1). Raises BadRequest."""
    if isinstance(value, dict):
        given = value
    elif isinstance(value, list):
        given = dict(zip(("Command", "Seq"), value, strict=False))
    else:
        raise _unexpected("a map", value)
    return Header(
        string(given["Command"]) if "Command" in given else last.command,
        U64(given["Seq"]) if "Seq" in given else last.seq,
    )


def read_body(fields: Fields, value: object) -> list[Any]:
    """Read the values of `fields`, in their order; missing ones are zero. Raises BadRequest."""
    if isinstance(value, dict):
        given = [value.get(name) for name, _ in fields]
    elif isinstance(value, list):
        given = [*value, *[None] * len(fields)]
    elif value is None:
        given = [None] * len(fields)
    else:
        raise _unexpected("a map", value)
    values = []
    for (name, read), item in zip(fields, given, strict=False):
        try:
            values.append(read(item))
        except BadRequest as error:
            raise BadRequest(f"{name}: {error}") from None
    return values


def pack(value: Mapping[str, object]) -> bytes:
    """Encode a body. Maps keep their order; Serf writes its structs in alphabetical order."""
    packed: bytes
    try:
        packed = _pack(value)
    except UnicodeEncodeError:
        # A peer's or plugin's text is not UTF-8. Always allowing for that takes 1.5 times as long.
        packed = _pack_any_text(value)
    return packed


def header(seq: int, error: str = "") -> bytes:
    """Encode the header of a reply or record."""
    return pack({"Error": error, "Seq": seq})


class PackedMembers:
    """Encoded members, from which replies to `members` and `members-filtered` are cut.

    With 5,000 members it takes 1.3 MB, and building it takes as long as a hundred replies.
    """

    __slots__ = ("_ends", "body", "members")

    def __init__(self, members: Sequence[Member]) -> None:
        self.members = members
        packed = [pack(member_fields(member)) for member in members]
        head = _list_head("Members", len(members))
        self.body = b"".join((head, *packed))
        """The reply that lists all members."""
        self._ends = array("Q", accumulate(map(len, packed), initial=len(head)))
        """Offsets into `body`: member `i` is encoded from `_ends[i]` to `_ends[i + 1]`."""

    def body_of(self, chosen: Iterable[int]) -> bytes:
        """Return the reply that lists the members at these indexes of `members`."""
        body = self.body
        ends = self._ends
        some = [body[ends[i] : ends[i + 1]] for i in chosen]
        return b"".join((_list_head("Members", len(some)), *some))


def with_list(body: bytes, key: str, entries: Sequence[object]) -> bytes:
    """Return a reply of `PackedMembers` with a further key, if there are `entries` for it."""
    if not entries:
        return body
    # Both are small packed maps, whose first byte is a header that counts their keys.
    return b"".join((bytes([body[0] + 1]), body[1:], pack({key: entries})[1:]))


def packed_instance(instance: Instance) -> bytes:
    """Encode an entry of `instances_body`."""
    service = instance.service
    later = later_values(service)
    return pack(
        {
            "Address": instance.host,
            "Health": instance.health,
            "ID": service.id,
            "Meta": dict(service.meta),
            "Name": service.name,
            "Node": instance.member.name,
            "Port": service.port,
            "Tags": service.tags,
            "Weight": instance.weight,
            **({"Fields": later} if later else {}),
        }
    )


def instances_body(packed: Sequence[bytes]) -> bytes:
    """Encode the reply to `services`."""
    return b"".join((_list_head("Instances", len(packed)), *packed))


def event_body(event: MemberEvent | UserEvent) -> bytes:
    """Encode the body of a stream's record (spec/rpc 6)."""
    match event:
        case MemberEvent():
            members = list(map(member_fields, event.members))
            return pack({"Event": event.name, "Members": members})
        case UserEvent():
            return pack(
                {
                    "Coalesce": event.coalesce,
                    "Event": "user",
                    "LTime": event.ltime,
                    "Name": event.name,
                    "Payload": event.payload or None,
                }
            )


def query_body(number: int, rest: bytes) -> bytes:
    """Encode the body of a record that announces a query; `number` is its ID (spec/rpc 6)."""
    packed: bytes = _pack(number)
    return _QUERY_HEAD + packed + rest


def query_rest(query: Query) -> bytes:
    """Encode the part that is the same for all clients in a record that announces `query`."""
    return pack({"LTime": query.ltime, "Name": query.name, "Payload": query.payload or None})[1:]


def answer_body(answer: QueryAnswer) -> bytes:
    """Encode the body of a record with an answer (spec/rpc 8)."""
    if isinstance(answer, QueryFailure):
        return pack({"From": answer.sender, "Reason": answer.reason, "Type": "failure"})
    return pack(
        {
            "From": answer.sender,
            "Payload": answer.payload or None,
            "Type": "ack" if answer.is_ack else "response",
        }
    )


def keys_body(query: str, result: KeyResult | None) -> dict[str, object]:
    """Return the reply to a key command. `query` is the internal query; None: it was not sent."""
    found = result or KeyResult({}, {}, 0, 0, 0, "")
    return {
        "Keys": found.keys if query == LIST else None,
        "Messages": found.messages,
        "NumErr": found.errors,
        "NumNodes": found.nodes,
        "NumResp": found.responses,
    }


def coordinate_body(found: Coordinate | None) -> dict[str, object]:
    """Return the reply to `get-coordinate`; None: the coordinate is unknown."""
    vec, error, adjustment, height = found or (None, 0.0, 0.0, 0.0)
    coordinate = {"Adjustment": adjustment, "Error": error, "Height": height, "Vec": vec}
    return {"Coord": coordinate, "Ok": found is not None}


def log_body(line: str) -> bytes:
    """Encode the body of a monitor's record (spec/rpc 7)."""
    return pack({"Log": line})


# `default` turns a mapping of another type into a dict.
_pack: Final = msgpack.Packer(default=dict).pack
_pack_any_text: Final = msgpack.Packer(default=dict, unicode_errors=ANY_TEXT).pack


DONE: Final = pack({"From": "", "Payload": None, "Type": "done"})
"""The body of the last record of a query."""

_QUERY_HEAD: Final = b"\x85" + pack({"Event": "query", "ID": 0})[1:-1]
"""The start of a query's record, up to the value of `ID`: a map of five keys, of which `query_rest`
has the last three."""


def _list_head(key: str, count: int) -> bytes:
    """Encode a map whose one key has a list, up to the list's first entry."""
    head: bytes = pack({key: None})[:-1] + msgpack.Packer().pack_array_header(count)
    return head


def member_fields(member: Member) -> dict[str, object]:
    """Return a member as replies and records have it."""
    protocol_min, protocol_max, protocol, delegate_min, delegate_max, delegate = member.versions
    return {
        "Addr": member.addr,
        "DelegateCur": delegate,
        "DelegateMax": delegate_max,
        "DelegateMin": delegate_min,
        "Name": member.name,
        "Port": member.port,
        "ProtocolCur": protocol,
        "ProtocolMax": protocol_max,
        "ProtocolMin": protocol_min,
        "Status": member.status.text,
        "Tags": member.tags,
    }


def _unexpected(expected: str, value: object) -> BadRequest:
    return BadRequest(f"expected {expected}, found {type(value).__name__}")
