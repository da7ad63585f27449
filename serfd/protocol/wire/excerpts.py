"""Two details of service definitions: what the digest of long ones covers, and `warning_weight`."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from itertools import accumulate

from msgspec import msgpack
from msgspec.structs import astuple

from serfd.base.errors import WireError
from serfd.protocol.wire.service_rows import (
    ROW,
    decode_checked,
    joined,
    rows_of,
    short_hash,
)

DEFINITIONS_MAX = 64 * 1024
"""The most bytes of a node's definitions that need no excerpt for their digest."""
EXCERPT_ROWS_MAX = DEFINITIONS_MAX - 64
"""The most bytes of rows in an excerpt. The rest is left for a header and the entry `WHOLE_KEY`."""
WARNING_WEIGHT_KEY = "serfd~warning_weight"
WHOLE_KEY = "serfd~whole"
"""The key in `meta` of an excerpt's last instance that has the hash of the whole definitions."""


def excerpt_of(definitions: bytes) -> bytes:
    """Return service definitions cut to the length that their digest covers.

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


def pack_warning_weight(meta: Mapping[str, str], weight: int | None) -> Mapping[str, str]:
    """Return `meta` with an entry for an instance's `warning_weight`, if it has one."""
    return meta if weight is None else {**meta, WARNING_WEIGHT_KEY: str(weight)}


def unpack_warning_weight(meta: Mapping[str, str]) -> tuple[Mapping[str, str], int | None]:
    """Undo `pack_warning_weight`. An entry that is not a weight stays in `meta`."""
    text = meta.get(WARNING_WEIGHT_KEY, "")
    if not (text.isascii() and text.isdecimal() and len(text) <= 5 and int(text) <= 65_535):
        return meta, None
    return {key: value for key, value in meta.items() if key != WARNING_WEIGHT_KEY}, int(text)


def _count_in_excerpt(rows: Iterable[bytes]) -> int:
    return bisect_right(list(accumulate(map(len, rows))), EXCERPT_ROWS_MAX)
