"""Requests for definitions of services, and their answers: compressed, and only what has changed.

With each digest, the asker names a *base*: older definitions that it has. The answer may then be a
*difference*, a list of pieces (the array's header and its rows), in which a piece that the base has
too is only a number. docs/spec/services.md describes the formats.
"""

import zlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Annotated, TypeAlias

from msgspec import Meta, msgpack

from serfd.base.errors import WireError
from serfd.protocol.wire.excerpts import DEFINITIONS_MAX
from serfd.protocol.wire.service_messages import WHOLE_MAX, digest_of
from serfd.protocol.wire.service_rows import DIGEST_SIZE, INSTANCES_MAX, decode_checked, pieces_of

BATCH_MAX = 128
"""Digests in one request, with their bases."""
PLAIN_MAX = 512
"""Bytes of definitions that are too short to be worth compressing."""
NO_BASE = bytes(DIGEST_SIZE)

_SEPARATOR = b"\xff" * DIGEST_SIZE
"""Stands between the wanted digests and their bases in a request."""
_PIECES_MAX = 1 + INSTANCES_MAX
_UNPACKED_MAX = WHOLE_MAX + 8 * _PIECES_MAX
"""Bytes of an unpacked difference: the largest definitions, and a header for each piece."""

_Entry: TypeAlias = bytes | tuple[bytes, bytes]
"""Definitions as they are; or the digest of a base, and the compressed difference from it."""
_ANSWER = msgpack.Decoder(Annotated[list[_Entry], Meta(max_length=BATCH_MAX)])
_DIFFERENCE = msgpack.Decoder(
    Annotated[list[Annotated[int, Meta(ge=0)] | bytes], Meta(max_length=_PIECES_MAX)]
)


def encode_request(bases: Mapping[bytes, bytes]) -> bytes:
    """Ask for these digests, each with its base, whose bytes are reversed."""
    return b"".join((*bases, _SEPARATOR, *(base[::-1] for base in bases.values())))


def decode_request(data: bytes) -> dict[bytes, bytes]:
    """Return each wanted digest with its base, which may be `NO_BASE`. Raises WireError."""
    if len(data) % DIGEST_SIZE or len(data) > BATCH_MAX * DIGEST_SIZE:
        raise WireError(f"a fetch of {len(data)} bytes, expected up to {BATCH_MAX} digests")
    digests = [data[at : at + DIGEST_SIZE] for at in range(0, len(data), DIGEST_SIZE)]
    middle = len(digests) // 2
    if len(digests) % 2 == 0 or digests[middle] != _SEPARATOR:
        raise WireError("a fetch without the separator in its middle")
    bases = (digest[::-1] for digest in digests[middle + 1 :])
    return dict(zip(digests[:middle], bases, strict=True))


def encode_answer(bases: Mapping[bytes, bytes], known: Mapping[bytes, bytes]) -> bytes:
    """Answer with the wanted definitions that are `known` and fit; the first always does."""
    entries: list[_Entry] = []
    room = DEFINITIONS_MAX
    for digest, base in bases.items():
        if digest not in known or (entries and len(known[digest]) > room):
            continue
        data = known[digest]
        room -= len(data)
        if len(data) <= PLAIN_MAX:
            entries.append(data)
        elif base in known:
            entries.append((base, _difference(data, known[base])))
        else:
            entries.append((NO_BASE, _difference(data, None)))
    return msgpack.encode(entries)


def decode_answer(answer: bytes, bases: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Return the whole definitions in an answer by their digests. Raises WireError.

    `bases` has the definitions that the request has named as bases, by their digests.
    """
    entries = decode_checked(_ANSWER, answer[: 2 * WHOLE_MAX], "answer to a fetch")
    room = limit = WHOLE_MAX if len(entries) == 1 else DEFINITIONS_MAX
    found = {}
    for entry in entries:
        pieces = (
            [entry]
            if isinstance(entry, bytes)
            else _apply_difference(entry[1], bases.get(entry[0]))
        )
        # Before they are joined: a difference can name a large piece many times.
        room -= sum(map(len, pieces))
        if room < 0:
            raise WireError(f"an answer to a fetch has more than {limit} bytes of definitions")
        data = b"".join(pieces)
        found[digest_of(data)] = data
    return found


@lru_cache(maxsize=4)  # After a change, all members ask for the same difference.
def _difference(definitions: bytes, base: bytes | None) -> bytes:
    if base is None:
        return zlib.compress(msgpack.encode([definitions]))
    positions = {piece: position for position, piece in enumerate(pieces_of(base))}
    return zlib.compress(
        msgpack.encode([positions.get(piece, piece) for piece in pieces_of(definitions)])
    )


def _apply_difference(difference: bytes, base: bytes | None) -> list[bytes]:
    """Return the pieces that a difference and its base stand for. Raises WireError."""
    decompressor = zlib.decompressobj()
    try:
        unpacked = decompressor.decompress(difference, _UNPACKED_MAX)
    except zlib.error as error:
        raise WireError(f"a difference of definitions: {error}") from None
    if not decompressor.eof:
        raise WireError(f"a difference of definitions does not end within {_UNPACKED_MAX} bytes")
    pieces = decode_checked(_DIFFERENCE, unpacked, "difference of definitions")
    known = [] if base is None else pieces_of(base)
    try:
        return [known[piece] if isinstance(piece, int) else piece for piece in pieces]
    except IndexError:
        raise WireError("a difference of definitions names a piece that its base lacks") from None
