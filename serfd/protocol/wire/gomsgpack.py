"""The msgpack dialect of Go peers: maps with string keys, one raw type for strings and bytes.

A *raw* is a value of that type. Every raw is read as bytes and turned into a string field by field,
because only the name of a field says which of the two it is. A message becomes `Fields`; the typed
readers take one field out of it and raise a WireError that names the message (`what`) and the
field. Sources: spec/gossip 2.1, spec/serf 1.

msgspec would be faster, but it cannot read this dialect: for a field of type `bytes` it refuses a
raw in the string form, which is the only one that old agents write; it refuses strings that are not
UTF-8, which may be names of members; and it refuses nil, which Go writes for an empty field.

msgpack's decoder allocates a list with its announced length before it has seen the elements.
Therefore nothing that may contain a long list is decoded before its end has been found.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import Any, TypeAlias

from msgpack import ExtraData, OutOfData, Packer, Unpacker, unpackb

from serfd.base.errors import WireError

Fields: TypeAlias = dict[bytes, Any]
"""A map as a peer wrote it: raws are bytes, even where a string is meant."""

FIELDS_MAX = 256
"""Fields of one message; the longest has eleven."""

VALUE_BYTES_MAX = 65536
"""Bytes of the longest map that is decoded: no packet is longer, and an honest peer's node state
has under 2 kB. The decoded values can take 60 times as much memory."""

SHORT_LIST_MAX = 16
"""Elements of a list that is allocated before it has been seen; a coordinate has eight."""

RAW_HEAD_MAX = 1024
"""Bytes within which the raw that `find_raw` looks for must begin; real agents need 13."""

NIL = b"\xc0"
"""The value nil, encoded."""

LTIME_MAX = 2**64 - 2
"""The highest Lamport time accepted; one more wraps a real agent's clock to zero (spec/serf 5)."""

_NIL_BYTE = NIL[0]
_FIXED_RAW = range(0xA0, 0xC0)
"""First bytes of raws of up to 31 bytes; the length is in the first byte itself."""
_LENGTH_SIZES = {0xD9: 1, 0xC4: 1, 0xDA: 2, 0xC5: 2, 0xDB: 4, 0xC6: 4}
"""First bytes of longer raws, and how many bytes of length follow."""
_RAW_HEADER_MAX = 5
"""Bytes in front of the content of a raw, at most."""

_EMPTY = (b"", NIL)
"""What an empty list or map can look like: missing, or nil."""

_UNREADABLE = sentinel("_UNREADABLE")
"""Stands for a value of a type that no known field has."""

_packer = Packer(use_bin_type=False, unicode_errors="surrogateescape")
pack: Callable[[object], bytes] = _packer.pack
"""Encode a value. Maps keep their order: the caller sorts a message's fields by name. Bytes come
out as a string does, and much faster."""


def pack_pairs(pairs: Sequence[tuple[bytes, object]]) -> bytes:
    """Encode a map, given as pairs; faster than making a dict for `pack`."""
    try:
        encoded: bytes = _packer.pack_map_pairs(pairs)
    except BaseException:
        # Unlike `pack`, it keeps what it has written before the value that it cannot encode.
        _packer.reset()
        raise
    return encoded


def as_bytes(name: str) -> bytes:
    """A string as it goes on the wire; also the key that sorts names as Go does."""
    return name.encode("utf-8", "surrogateescape")


def unpack(data: bytes, what: str) -> Fields:
    """Read the map that `data` starts with; bytes after it are ignored. Raises WireError."""
    return unpack_head(data, what)[0]


def unpack_head(data: bytes, what: str) -> tuple[Fields, bytes]:
    """Read the map that `data` starts with. Return it and the bytes after it. Raises WireError."""
    if len(data) > VALUE_BYTES_MAX:
        return _unpack_carefully(data, what)
    rest = b""
    try:
        # Most messages contain no long list, so usually no lookahead is needed.
        fields = unpackb(data, raw=True, max_array_len=SHORT_LIST_MAX)
    except ExtraData as extra:
        fields = extra.unpacked
        rest = extra.extra
    except Exception:  # noqa: BLE001 - msgpack raises many types; the careful way names the fault
        return _unpack_carefully(data, what)
    if type(fields) is not dict:
        raise WireError(f"{what}: is {_shown(fields)}, expected a map")
    return fields, rest


def _unpack_carefully(data: bytes, what: str) -> tuple[Fields, bytes]:
    """Read a map that contains long lists, or find out what is wrong with it."""
    spans, end = _spans(data, what)
    if end > VALUE_BYTES_MAX:
        raise WireError(f"{what}: {end} bytes, at most {VALUE_BYTES_MAX} expected")
    return {key: _value(data[start:stop]) for key, start, stop in spans}, data[end:]


def _value(data: bytes) -> Any:
    """Decode one value that is known to be complete."""
    try:
        return unpackb(data, raw=True)
    except Exception:  # noqa: BLE001 - valid msgpack without a Python equivalent: a list as a key
        return _UNREADABLE


def split(data: bytes, what: str) -> dict[bytes, bytes]:
    """Cut the map that `data` starts with into its encoded values, without decoding them.

    For messages with long lists. Raises WireError if there is no complete map.
    """
    return {key: data[start:stop] for key, start, stop in _spans(data, what)[0]}


def singles(parts: dict[bytes, bytes], keys: Iterable[bytes], what: str) -> Fields:
    """Decode these values of a split map, which are neither lists nor maps. Raises WireError."""
    with _decoding(what, "single values"):
        return {key: _stepper(parts[key]).unpack() for key in keys if key in parts}


def _spans(data: bytes, what: str) -> tuple[list[tuple[bytes, int, int]], int]:
    """Return the keys of a map with the start and end of each value, and the end of the map."""
    with _decoding(what, "a map"):
        unpacker = _stepper(data)
        count = _within(unpacker.read_map_header(), what, FIELDS_MAX)
        spans = []
        for _ in range(count):
            key = unpacker.unpack()
            if type(key) is not bytes:
                raise WireError(f"{what}: has {_shown(key)} as a key, expected a string")
            start = unpacker.tell()
            unpacker.skip()
            spans.append((key, start, unpacker.tell()))
        return spans, unpacker.tell()


def find_raw(start: bytes, key: bytes, what: str) -> tuple[Fields, int, int] | None:
    """Find a long raw in a map of which only `start` has arrived so far.

    Returns the fields before it, the offset of its content, and the length of its content; a
    missing raw is empty. Returns None if `start` does not reach that far. Raises WireError, also
    if the content does not begin within `RAW_HEAD_MAX` bytes.
    """
    head = start[:RAW_HEAD_MAX]
    fields: Fields = {}
    with _decoding(what, "a map"):
        unpacker = _stepper(head)
        try:
            for _ in range(unpacker.read_map_header()):
                name = unpacker.unpack()
                at = unpacker.tell()
                if name == key:
                    found = _raw_header(head[at : at + _RAW_HEADER_MAX])
                    if found is None:
                        raise OutOfData
                    header_size, length = found
                    return fields, at + header_size, length
                unpacker.skip()
                fields[name] = _value(head[at : unpacker.tell()])
            return fields, unpacker.tell(), 0
        except OutOfData:
            if len(start) < RAW_HEAD_MAX:
                return None
            raise


def _raw_header(head: bytes) -> tuple[int, int] | None:
    """Return the size of a raw's header and of its content; None if part of the header is missing.

    Raises KeyError if `head` does not start a raw.
    """
    if not head:
        return None
    first = head[0]
    if first == _NIL_BYTE:
        return 1, 0
    if first in _FIXED_RAW:
        return 1, first - _FIXED_RAW.start
    size = 1 + _LENGTH_SIZES[first]
    return (size, int.from_bytes(head[1:size], "big")) if len(head) >= size else None


def elements(data: bytes, what: str, *, limit: int) -> Iterator[bytes]:
    """Cut a list into its encoded elements, one by one; missing (no bytes) or nil is empty.

    Raises WireError if `data` is not a list, or if the list has more than `limit` elements.
    """
    if data in _EMPTY:
        return
    with _decoding(what, "a list"):
        unpacker = _stepper(data)
        count = _within(unpacker.read_array_header(), what, limit)
        start = unpacker.tell()
        for _ in range(count):
            unpacker.skip()
            stop = unpacker.tell()
            yield data[start:stop]
            start = stop


def unpack_list(data: bytes, what: str) -> list[Any]:
    """Decode a short list at once, in a tenth of the time of `scalars`; nil is empty.

    Raises WireError if `data` is anything else.
    """
    values = _value(data)
    if type(values) is not list and values is not None:
        raise WireError(f"{what}: is {_shown(values)}, expected a list")
    return values or []


def scalars(data: bytes, what: str, *, limit: int) -> Iterator[Any]:
    """Decode a list that contains no lists or maps, one by one; missing (no bytes) or nil is empty.

    Raises WireError if `data` is anything else, or if the list has more than `limit` elements.
    """
    if data in _EMPTY:
        return
    with _decoding(what, "a list of single values"):
        unpacker = _stepper(data)
        count = _within(unpacker.read_array_header(), what, limit)
        for _ in range(count):
            yield unpacker.unpack()


def scalar_pairs(data: bytes, what: str, *, limit: int) -> Iterator[tuple[Any, Any]]:
    """Decode a map that contains no lists or maps, by pairs; missing (no bytes) or nil is empty.

    Raises WireError if `data` is anything else, or if the map has more than `limit` pairs.
    """
    if data in _EMPTY:
        return
    with _decoding(what, "a map of single values"):
        unpacker = _stepper(data)
        count = _within(unpacker.read_map_header(), what, limit)
        for _ in range(count):
            yield unpacker.unpack(), unpacker.unpack()


@contextmanager
def _decoding(what: str, expected: str) -> Iterator[None]:
    try:
        yield
    except WireError:
        raise
    except Exception as error:
        raise WireError(f"{what}: not msgpack, or not {expected}") from error


def _stepper(data: bytes) -> Unpacker:
    """An unpacker that steps through `data` and decodes single values only, no lists or maps."""
    unpacker = Unpacker(
        raw=True, max_array_len=0, max_map_len=0, read_size=1, max_buffer_size=len(data) or 1
    )
    unpacker.feed(data)
    return unpacker


def _within(count: int, what: str, limit: int) -> int:
    if count > limit:
        raise WireError(f"{what}: {count} entries, at most {limit} expected")
    return count


class ValueCutter:
    """Cuts complete msgpack values out of bytes that arrive in pieces, without decoding them."""

    __slots__ = ("_bytes", "_start", "_unpacker", "_what")

    def __init__(self, what: str) -> None:
        self._what = what
        self._unpacker = Unpacker(raw=True, read_size=1)
        self._bytes = bytearray()
        self._start = 0

    def feed(self, data: bytes) -> None:
        """Add bytes that arrived."""
        self._unpacker.feed(data)
        self._bytes += data

    def take(self, count: int) -> list[bytes]:
        """Take the next complete values, at most `count`.

        Raises WireError if the bytes are not msgpack, or a value has over `VALUE_BYTES_MAX` bytes.
        """
        ends = []
        try:
            for _ in range(count):
                self._unpacker.skip()
                ends.append(self._unpacker.tell() - self._start)
        except OutOfData:
            held = len(self._bytes) - (ends[-1] if ends else 0)
            if held > VALUE_BYTES_MAX:
                raise WireError(
                    f"{self._what}: over {VALUE_BYTES_MAX} bytes and no end of a value"
                ) from None
        except Exception as error:
            raise WireError(f"{self._what}: not msgpack") from error
        if not ends:
            return []
        cut = bytes(self._bytes[: ends[-1]])
        del self._bytes[: ends[-1]]
        self._start += ends[-1]
        return [cut[start:end] for start, end in pairwise([0, *ends])]

    def rest(self) -> bytes:
        """The bytes after the values that were taken."""
        return bytes(self._bytes)


def _unsigned(bits: int) -> Callable[[Fields, str, bytes], int]:
    highest = (1 << bits) - 1

    def read(fields: Fields, what: str, key: bytes) -> int:
        value = fields.get(key, 0)
        if type(value) is int and 0 <= value <= highest:
            return value
        if value is None:
            return 0
        raise _wrong(value, what, key, f"an unsigned {bits} bit number")

    return read


u8 = _unsigned(8)
u16 = _unsigned(16)
u32 = _unsigned(32)
u64 = _unsigned(64)


def lamport_time(fields: Fields, what: str, key: bytes) -> int:
    """A Lamport time; missing or nil is 0. Raises WireError, also above `LTIME_MAX`."""
    value = fields.get(key, 0)
    if type(value) is int and 0 <= value <= LTIME_MAX:
        return value
    value = u64(fields, what, key)
    if value > LTIME_MAX:
        raise WireError(f"{what}: {key.decode()} is {value}, expected at most {LTIME_MAX}")
    return value


def signed(fields: Fields, what: str, key: bytes) -> int:
    """A signed 64 bit number; missing or nil is 0. Raises WireError."""
    value = fields.get(key, 0)
    if type(value) is int and value < 1 << 63:
        return value
    if value is None:
        return 0
    raise _wrong(value, what, key, "a signed 64 bit number")


def boolean(fields: Fields, what: str, key: bytes) -> bool:
    """True or false; missing or nil is false. Raises WireError."""
    value = fields.get(key, False)
    if type(value) is bool:
        return value
    if value is None:
        return False
    raise _wrong(value, what, key, "true or false")


def raw(fields: Fields, what: str, key: bytes) -> bytes:
    """Bytes; missing or nil is empty. Raises WireError."""
    value = fields.get(key, b"")
    if type(value) is bytes:
        return value
    if value is None:
        return b""
    raise _wrong(value, what, key, "bytes")


def string(fields: Fields, what: str, key: bytes) -> str:
    """A string; bytes that are not UTF-8 become surrogates. Missing or nil is "".

    Raises WireError.
    """
    value = fields.get(key, b"")
    if type(value) is bytes:
        return value.decode("utf-8", "surrogateescape")
    if value is None:
        return ""
    raise _wrong(value, what, key, "a string")


def raws(fields: Fields, what: str, key: bytes) -> list[bytes]:
    """A list of bytes; missing or nil is empty. Raises WireError."""
    values = fields.get(key)
    if values is None:
        return []
    if type(values) is not list:
        raise _wrong(values, what, key, "a list")
    return [as_raw(value, what, key) for value in values]


def strings(fields: Fields, what: str, key: bytes) -> list[str]:
    """A list of strings; missing or nil is empty. Raises WireError."""
    return [value.decode("utf-8", "surrogateescape") for value in raws(fields, what, key)]


def submap(fields: Fields, what: str, key: bytes) -> Fields:
    """The map in a field; missing or nil is empty. Raises WireError."""
    value = fields.get(key) or {}
    if type(value) is not dict:
        raise WireError(f"{what}: {key.decode()} is not a map")
    return value


def as_raw(value: object, what: str, key: bytes) -> bytes:
    """One raw of a list or map in the field `key`; nil is empty. Raises WireError."""
    if type(value) is bytes:
        return value
    if value is None:
        return b""
    raise _wrong(value, what, key, "raws only")


def as_string(value: object, what: str, key: bytes) -> str:
    """One string of a list or map in the field `key`; nil is "". Raises WireError."""
    return as_raw(value, what, key).decode("utf-8", "surrogateescape")


def _wrong(value: object, what: str, key: bytes, expected: str) -> WireError:
    name = key[:64].decode("utf-8", "replace")
    return WireError(f"{what}: {name} is {_shown(value)}, expected {expected}")


def _shown(value: object) -> str:
    """A value for an error message: short, and without anything that may be a secret."""
    if isinstance(value, bool | int | float):
        return repr(value)
    if isinstance(value, bytes):
        return repr(value.decode("ascii", "replace")) if len(value) < 16 else "a long raw"
    if isinstance(value, list):
        return "a list"
    if isinstance(value, dict):
        return "a map"
    return "nil" if value is None else "of another type"
