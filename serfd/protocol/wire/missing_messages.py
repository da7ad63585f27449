"""The missing members, as a state exchange carries them (docs/spec/membership.md).

These members have failed, or have gone for a reboot. Members pass the rows on, so that the
knowledge outlasts their own restarts. The file members.json stores the same values. A reader
ignores the fields that it does not know.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Annotated, TypeAlias

from msgspec import Meta, Raw, Struct, msgpack

from serfd.base.errors import WireError
from serfd.protocol.wire.service_rows import INSTANCES_MAX

SIZE_MAX = 256 * 1024
"""Bytes of the missing members in one state exchange, and as many of the members that have left."""

_Ltime: TypeAlias = Annotated[int, Meta(ge=1, le=2**63 - 1)]
_Age: TypeAlias = Annotated[float, Meta(ge=0, le=2**32)]
_Port: TypeAlias = Annotated[int, Meta(ge=0, le=65_535)]
_Text: TypeAlias = Annotated[str, Meta(max_length=255)]


class InstanceRow(Struct, frozen=True, omit_defaults=True, gc=False):
    """An instance of a service that a missing member had."""

    id: _Text
    name: _Text
    port: _Port = 0
    address: _Text = ""
    is_withdrawn: bool = False
    tags: tuple[str, ...] = ()
    """Like `meta`, they may have been left out for lack of room."""
    meta: dict[str, str] = {}


class MemberRow(Struct, frozen=True, omit_defaults=True, gc=False):
    """A member as it was last seen."""

    name: bytes
    ltime: _Ltime
    """A leave with this Lamport time, or a later one, ends the member's absence."""
    addr: Annotated[bytes, Meta(max_length=16)]
    port: _Port
    meta: Annotated[bytes, Meta(max_length=512)] = b""
    """Its tags, as they were gossiped."""
    instances: Annotated[tuple[InstanceRow, ...], Meta(max_length=INSTANCES_MAX)] = ()
    age: _Age = 0.0
    """Seconds for which it has been missing."""
    is_presumed: bool = False
    """Whether nobody saw it fail: a node knew it before a restart, and has not met it since."""


class LeaveRow(Struct, frozen=True, gc=False):
    """A member that has left, or was forced to leave."""

    name: bytes
    ltime: _Ltime
    """The leave ends each `MemberRow` of this name up to this Lamport time."""
    age: _Age
    """Seconds since the leave."""


class _Lists(Struct, omit_defaults=True):
    missing: list[Raw] = []
    left: list[Raw] = []


_LISTS = msgpack.Decoder(_Lists)
_MEMBER = msgpack.Decoder(MemberRow)
_LEAVE = msgpack.Decoder(LeaveRow)


def encode_missing(missing: Iterable[MemberRow], left: Iterable[LeaveRow]) -> bytes:
    """Encode the first rows of each list, up to `SIZE_MAX`. Without any row, return no bytes."""
    lists = _Lists(_first_rows(missing), _first_rows(left))
    return msgpack.encode(lists) if lists.missing or lists.left else b""


def decode_missing(data: bytes) -> tuple[list[MemberRow], list[LeaveRow]]:
    """Return the valid rows that `encode_missing` has written. Raises WireError."""
    if len(data) > 2 * SIZE_MAX + 64:  # two full lists, and room for their keys and headers
        raise WireError(f"missing members: {len(data)} bytes, expected at most {2 * SIZE_MAX}")
    try:
        lists = _LISTS.decode(data)
    except (ValueError, RecursionError) as error:
        raise WireError(f"missing members: {error}") from None
    return _valid_rows(_MEMBER, lists.missing), _valid_rows(_LEAVE, lists.left)


def _first_rows(rows: Iterable[Struct]) -> list[Raw]:
    encoded = []
    room = SIZE_MAX
    for row in map(msgpack.encode, rows):
        room -= len(row)
        if room < 0:
            break
        encoded.append(Raw(row))
    return encoded


def _valid_rows[RowT](decoder: msgpack.Decoder[RowT], rows: list[Raw]) -> list[RowT]:
    valid = []
    # No valid row is shorter than 16 bytes, so a longer list can only waste this node's time.
    for row in rows[: SIZE_MAX // 16]:
        with suppress(ValueError, RecursionError):
            valid.append(decoder.decode(row))
    return valid
