"""How a message is written: a type byte, and a msgpack map whose fields a table lists.

A real agent sorts the fields by name, and leaves out some empty ones or writes nil for them. A
`Form` does the same, so that every message has exactly the bytes of a real agent.
"""

from collections.abc import Callable
from enum import Enum, auto
from functools import lru_cache
from operator import itemgetter
from typing import Any, NamedTuple, TypeAlias

from serfd.protocol.wire.gomsgpack import Fields, pack_pairs, unpack_head

Reader: TypeAlias = Callable[[Fields, str, bytes], object]
"""Takes the fields, the message's name for errors, and a key. Raises WireError."""

CACHED_MAX = 256
"""Decoded messages that are kept of each type that repeats."""
CACHED_SIZE_MAX = 1024
"""Bytes of a message up to which it is kept."""


class IfEmpty(Enum):
    """What is written for an empty value."""

    WRITTEN = auto()
    """The empty value itself."""
    NIL = auto()
    OMITTED = auto()
    """Nothing: the field is left out."""


class Field(NamedTuple):
    """One field of a message."""

    key: str
    """Its name on the wire."""
    read: Reader
    if_empty: IfEmpty = IfEmpty.WRITTEN


class Form[MessageT: tuple[Any, ...]]:
    """Encodes and decodes the messages of one named tuple type."""

    __slots__ = ("decode", "encode", "keys", "kind", "number")

    def __init__(
        self,
        type_byte: int | None,
        message_name: str,
        kind: type[MessageT],
        *fields: Field,
        repeats: bool = False,
    ) -> None:
        """Give the `fields` in the order of the named tuple.

        If the same message arrives many times (`repeats`), the latest ones are decoded only once.
        """
        self.number = type_byte
        self.kind = kind
        self.keys = frozenset(field.key.encode() for field in fields)
        self.encode: Callable[[MessageT], bytes] = _encoder(type_byte, fields)
        """Returns the bytes of a message, type byte included."""
        self.decode: Callable[[bytes], MessageT] = _decoder(message_name, kind, fields)
        """Reads a message without its type byte; ignores bytes after it. Raises WireError."""
        if repeats:
            self.decode = cached(self.decode)


# A busy node encodes and decodes thousands of messages a second. Closures are faster than methods.


def _encoder[MessageT: tuple[Any, ...]](
    type_byte: int | None, fields: tuple[Field, ...]
) -> Callable[[MessageT], bytes]:
    head = b"" if type_byte is None else bytes((type_byte,))
    by_key = sorted(range(len(fields)), key=lambda at: fields[at].key)
    keys = tuple(fields[at].key.encode() for at in by_key)
    in_order: Callable[[MessageT], tuple[object, ...]]
    in_order = itemgetter(*by_key) if len(fields) > 1 else tuple
    # Positions in the sorted fields; `omitted` runs backwards, so that deletions shift none of it.
    nil = [at for at, of in enumerate(by_key) if fields[of].if_empty is IfEmpty.NIL]
    omitted = [at for at, of in enumerate(by_key) if fields[of].if_empty is IfEmpty.OMITTED]
    omitted.reverse()

    def encode(message: MessageT) -> bytes:
        values = in_order(message)
        pairs = list(zip(keys, values))  # noqa: B905 - `strict` would be a tenth slower
        for at in nil:
            if not values[at]:
                pairs[at] = keys[at], None
        for at in omitted:
            if not values[at]:
                del pairs[at]
        return head + pack_pairs(pairs)

    return encode


def cached[MessageT: tuple[Any, ...]](
    decode: Callable[[bytes], MessageT],
) -> Callable[[bytes], MessageT]:
    """Wrap a function of a message's bytes, so that it runs once for a message that repeats."""
    recent = lru_cache(maxsize=CACHED_MAX)(decode)
    return lambda body: recent(body) if len(body) <= CACHED_SIZE_MAX else decode(body)


def _decoder[MessageT: tuple[Any, ...]](
    message_name: str, kind: type[MessageT], fields: tuple[Field, ...]
) -> Callable[[bytes], MessageT]:
    readers = [(at, field.read, field.key.encode()) for at, field in enumerate(fields)]
    # A ping has ten fields, of which half are usually left out.
    usual = [reader for reader in readers if fields[reader[0]].if_empty is not IfEmpty.OMITTED]
    optional = [reader for reader in readers if reader not in usual]
    empty: list[object] = [None] * len(fields)
    for at, read, key in optional:
        empty[at] = read({}, message_name, key)
    hash(tuple(empty))  # All messages share these values, so they must be immutable.
    new = tuple.__new__

    def decode(body: bytes) -> MessageT:
        found, _ = unpack_head(body, message_name)
        values = empty.copy()
        for at, read, key in usual:
            values[at] = read(found, message_name, key)
        for at, read, key in optional:
            if key in found:
                values[at] = read(found, message_name, key)
        return new(kind, values)  # faster than the constructor of `kind`

    return decode
