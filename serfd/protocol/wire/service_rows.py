"""Service definitions as an array of rows, one for each instance (docs/spec/services.md).

Members fetch these bytes from each other, and identify them by their `short_hash`. The rows can be
split and joined without being decoded, so that a transfer needs to carry only the changed ones.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Annotated, Any, TypeAlias
lazy from hashlib import sha256  # loads OpenSSL, 3 MB that a cluster without services does not need

from msgspec import DecodeError, Meta, Raw, Struct, msgpack

from serfd.base.errors import WireError

INSTANCES_MAX = 256
"""The most instances of services that one node may have."""
DIGEST_SIZE = 15
"""Bytes of the hash that identifies a node's definitions."""

_Name: TypeAlias = Annotated[str, Meta(min_length=1, max_length=255)]
_U16: TypeAlias = Annotated[int, Meta(ge=0, le=65_535)]


class Row(Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """The columns of one encoded instance."""

    id: _Name
    name: _Name
    port: _U16
    address: str
    tags: tuple[str, ...]
    meta: dict[str, str]
    weight: _U16
    checks: tuple[str, ...]
    later: dict[str, Any] | None = None
    """By name. Without any later field, this column is omitted."""


ROW = msgpack.Decoder(Row)
_ROWS = msgpack.Decoder(Annotated[list[Raw], Meta(max_length=INSTANCES_MAX)])


def joined(rows: Sequence[bytes]) -> bytes:
    """Return encoded service definitions: a MessagePack array of these encoded instances."""
    count = len(rows)
    header = bytes([0x90 + count]) if count < 16 else b"\xdc" + count.to_bytes(2, "big")
    return b"".join((header, *rows))


def pieces_of(definitions: bytes) -> list[bytes]:
    """Split encoded service definitions into the array's header and one row per instance.

    Invalid definitions stay in one piece.
    """
    try:
        rows = rows_of(definitions)
    except WireError:
        rows = ()
    return [definitions[: len(definitions) - sum(map(len, rows))], *rows]


def decode_checked(decoder: msgpack.Decoder[Any], data: bytes | Raw, what: str) -> Any:
    """Decode what a peer has sent. Raises WireError, whose text begins with `what`."""
    try:
        # Skipping it first proves that the lengths in it are true before memory is reserved.
        # A `Raw` has been skipped already.
        return decoder.decode(data if type(data) is Raw else msgpack.decode(data, type=Raw))
    except (DecodeError, RecursionError, UnicodeError) as error:
        raise WireError(f"{what}: {error}") from None


def short_hash(data: bytes) -> bytes:
    """Return the first `DIGEST_SIZE` bytes of the SHA-256 of `data`."""
    return sha256(data).digest()[:DIGEST_SIZE]


@lru_cache(maxsize=4)  # A change needs them several times, and they are the base of the next.
def rows_of(definitions: bytes) -> tuple[bytes, ...]:
    """Return the encoded instances in service definitions. Raises WireError."""
    return tuple(map(bytes, decode_checked(_ROWS, definitions, "definitions of services")))
