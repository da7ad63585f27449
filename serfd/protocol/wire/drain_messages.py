"""What members exchange for a drain; docs/spec/draining.md describes the formats.

A drain takes a member or its instances out of service, and waits until every *reader* has applied
that. A reader is a member that routes by the catalog of services, for example through a generated
file. Each member says in its trailer which services it reads: the bytes `READS_NOTHING`, and then a
short hash of each name.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import TypeAlias
from zlib import crc32

from msgspec import MsgspecError, Struct, msgpack

from serfd.base.errors import WireError
from serfd.protocol.wire.serf_messages import READS_NOTHING, after_tags

NAMED_MAX = 8
"""Services that a member names as those it reads; with more, it says that it reads all."""

_HASH_SIZE = 2
_ALL = bytes(_HASH_SIZE)
"""The hash that stands for all services."""
READS_ALL = READS_NOTHING + _ALL


def encode_trailer(services: Collection[str]) -> bytes:
    """Return the trailer of a member that reads these services; an empty name stands for all."""
    hashes = sorted(set(map(_hash, services)))
    if "" in services or len(hashes) > NAMED_MAX:
        return READS_ALL
    return READS_NOTHING + b"".join(hashes)


def hashes_of(services: Collection[str]) -> frozenset[bytes]:
    """Return the hashes of which a reader of any of these services has at least one."""
    return frozenset((_ALL, *map(_hash, services)))


def decode_trailer(meta: bytes) -> frozenset[bytes] | None:
    """Return the hashes in a member's metadata; None if it does not say what it reads."""
    trailer = after_tags(meta)
    if not trailer.startswith(READS_NOTHING):
        return None
    starts = range(len(READS_NOTHING), len(trailer), _HASH_SIZE)
    return frozenset(trailer[at : at + _HASH_SIZE] for at in starts)


def _hash(service: str) -> bytes:
    number = crc32(service.lower().encode(errors="replace")) & 0xFFFF
    return number.to_bytes(_HASH_SIZE, "big")


class Apply(Struct, frozen=True, array_like=True, tag=1):
    """Asks a reader to apply a change of the sender. It is answered by `Progress`."""

    wait: int
    """Identifies the wait; random."""
    incarnation: int
    """The sender's, from which on its metadata has the change."""
    instance: str
    """Empty: the whole node."""
    is_withdrawn: bool
    service: str = ""
    """If all instances of a service are withdrawn, its name: `instance` may not exist then."""


class Outcome(IntEnum):
    """How far a reader has come."""

    APPLIED = 0
    PENDING = 1
    STUCK = 2
    """It keeps the instance on purpose, for example because it has no other."""


class Progress(Struct, frozen=True, array_like=True, tag=2):
    """The answer to `Apply`. A reader also sends it unasked, as soon as it changes."""

    wait: int
    incarnation: int
    outcome: Outcome
    why: str = ""
    shared: tuple[str, ...] = ()
    """The names of the work that the reader shares with other members, if no other work is left."""


class Count(Struct, frozen=True, array_like=True, tag=3):
    """Asks a member for its healthy instances of a service. It is answered by `Counted`."""

    wait: int
    service: str


class Counted(Struct, frozen=True, array_like=True, tag=4):
    """The answer to `Count`."""

    staying: int
    """Healthy instances that no drain is about to withdraw."""
    claimed: int
    """Healthy instances that a drain has claimed: it is counting too, in order to withdraw them."""


Message: TypeAlias = Apply | Progress | Count | Counted

_DECODER = msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    """Return the payload of a question or of an answer."""
    return msgpack.encode(message)


def decode(payload: bytes) -> Message:
    """Read such a payload. Raises WireError."""
    try:
        message: Message = _DECODER.decode(payload)
    except (MsgspecError, RecursionError, UnicodeError) as error:
        raise WireError(f"an invalid message about a drain: {error}") from None
    return message
