"""Puts service definitions into the forms that members of older releases can read."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from itertools import accumulate

from msgspec import Raw, msgpack
from msgspec.structs import astuple

from serfd.errors import WireError
from serfd.wire.service_rows import (
    ROW,
    decode_checked,
    joined,
    pieces_of,
    rows_of,
    short_hash,
)

DEFINITIONS_MAX = 64 * 1024
"""The most bytes of a node's definitions that releases before 0.5.0 can read."""
EXCERPT_ROWS_MAX = DEFINITIONS_MAX - 64
"""The most bytes of rows in an excerpt. The rest is left for a header and the entry `WHOLE_KEY`."""
WARNING_WEIGHT_KEY = "serfd~warning_weight"
WHOLE_KEY = "serfd~whole"
"""The key in `meta` of an excerpt's last instance that has the hash of the whole definitions."""


_EIGHT_COLUMNS = b"\x98"
_NINE_COLUMNS = b"\x99"
"""The first byte of an encoded instance: MessagePack's header for an array of 8 or 9 items."""
_COLUMNS = msgpack.Decoder(list[Raw])


def without_later_fields(definitions: bytes) -> bytes:
    """Return definitions as releases up to 0.5.0 read them: no row has a ninth column."""
    header, *rows = pieces_of(definitions)
    if not any(row.startswith(_NINE_COLUMNS) for row in rows):
        return definitions
    return header + b"".join(
        b"".join((_EIGHT_COLUMNS, *_COLUMNS.decode(row)[:8])) if row[:1] == _NINE_COLUMNS else row
        for row in rows
    )


def excerpt_of(definitions: bytes) -> bytes:
    """Return service definitions cut to the length that releases before 0.5.0 can read.

    Short ones are unchanged. Of longer ones, the first instances remain, with a hash of the whole.

    Raises WireError for large definitions that no node would announce.
    """
    if len(definitions) <= DEFINITIONS_MAX:
        return definitions
    rows = rows_of(definitions)
    count = _count_in_excerpt(rows)
    if not count:
        raise WireError(f"an instance has more than {EXCERPT_ROWS_MAX} bytes")
    row = decode_checked(ROW, rows[count - 1], f"instance {count}")
    *fields, meta, weight, checks, _ = astuple(row)
    last = (*fields, {**meta, WHOLE_KEY: short_hash(definitions).hex()}, weight, checks)
    return joined([*rows[: count - 1], msgpack.encode(last)])


def is_excerpt(definitions: bytes) -> bool:
    """Whether these service definitions were shortened for older releases by `excerpt_of`."""
    if WHOLE_KEY.encode() not in definitions:
        return False
    try:
        return WHOLE_KEY in decode_checked(ROW, pieces_of(definitions)[-1], "instance").meta
    except WireError:
        return False


def left_out_of_excerpt(definitions: bytes) -> int:
    """Return how many instances `excerpt_of` cuts off for releases before 0.5.0."""
    if len(definitions) <= DEFINITIONS_MAX:
        return 0
    rows = rows_of(definitions)
    return len(rows) - _count_in_excerpt(rows)


def pack_warning_weight(meta: Mapping[str, str], weight: int | None) -> Mapping[str, str]:
    """Return `meta` with an entry for an instance's `warning_weight`, if it has one.

    serfd 0.3.0 refuses any further field, on the wire and in `services.json`. But it keeps an entry
    of `meta` and passes it on, so the weight even outlasts a rollback.
    """
    return meta if weight is None else {**meta, WARNING_WEIGHT_KEY: str(weight)}


def unpack_warning_weight(meta: Mapping[str, str]) -> tuple[Mapping[str, str], int | None]:
    """Undo `pack_warning_weight`. An entry that is not a weight stays in `meta`."""
    text = meta.get(WARNING_WEIGHT_KEY, "")
    if not (text.isascii() and text.isdecimal() and len(text) <= 5 and int(text) <= 65_535):
        return meta, None
    return {key: value for key, value in meta.items() if key != WARNING_WEIGHT_KEY}, int(text)


def _count_in_excerpt(rows: Iterable[bytes]) -> int:
    return bisect_right(list(accumulate(map(len, rows))), EXCERPT_ROWS_MAX)
