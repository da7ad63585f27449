"""The wire formats of services: the tag `svc~`, and the definitions whose digest it carries.

docs/spec/services.md describes them.
"""

from binascii import a2b_base64, b2a_base64
from collections.abc import Hashable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from msgspec import Raw, ValidationError, convert, msgpack
from msgspec.structs import asdict, astuple

from serfd.base.errors import WireError
from serfd.base.text import is_printable
from serfd.config.instance_fields import later_defaults, later_fields, later_values, texts_in
from serfd.config.value_checks import is_service_address
from serfd.events import HEALTHS, Service
from serfd.protocol.wire.excerpts import (
    WHOLE_KEY,
    excerpt_of,
    pack_warning_weight,
    unpack_warning_weight,
)
from serfd.protocol.wire.portable_text import MARK, escaped, unescaped
from serfd.protocol.wire.service_rows import (
    DIGEST_SIZE,
    ROW,
    Row,
    decode_checked,
    joined,
    rows_of,
    short_hash,
)

WHOLE_MAX = 512 * 1024
"""The most bytes that one node's encoded definitions may take."""
_VERSION = "1"
_SHARED_MAX = 256
"""The most characters that a decoded instance may have for its id, name, tags and checks to be
shared with equal ones of other instances, which saves memory."""


class Announcement(NamedTuple):
    """The content of a member's tag `svc~`: the digest of its services, and their health."""

    digest: bytes
    healths: int
    """The health of each instance as a two-bit index of `HEALTHS`, the first instance lowest."""


class Instances(NamedTuple):
    """The result of decoding a member's service definitions: valid instances, and faults."""

    valid: dict[int, Service]
    """The valid instances, with the health `passing`, by the position of their row."""
    faults: list[str]
    """Why each invalid instance was left out, and which unknown fields were ignored."""


def digest_of(definitions: bytes) -> bytes:
    """Return the digest by which members ask for these definitions. Raises WireError."""
    return short_hash(excerpt_of(definitions))


def encode_tag(digest: bytes, services: Sequence[Service]) -> str:
    """Return the value of the tag `svc~`: the definitions' digest, and each instance's health.

    Its length does not depend on health, so a change of health always fits into the tags.

    An instance that has ended is announced as in maintenance. Members show it as critical.
    """
    healths = sum(
        HEALTHS.index("maint" if service.has_ended else service.health) << 2 * n
        for n, service in enumerate(services)
        if service.health != "passing"
    )
    # Twelve instances fill three bytes. Padding to a multiple of three spares base64 its `=`.
    data = digest + healths.to_bytes(-(-len(services) // 12) * 3, "little")
    return _VERSION + b2a_base64(data, newline=False).decode()


def decode_tag(text: str) -> Announcement | None:
    """Parse the value of a member's tag `svc~`; None if it is invalid or of an unknown version."""
    if not text.startswith(_VERSION):
        return None
    try:
        data = a2b_base64(text[1:], strict_mode=True)
    except ValueError:
        return None
    if len(data) <= DIGEST_SIZE:
        return None
    return Announcement(data[:DIGEST_SIZE], int.from_bytes(data[DIGEST_SIZE:], "little"))


def encode_definitions(services: Iterable[Service]) -> bytes:
    """Encode instances without their health. Equal instances give equal bytes."""
    return joined(list(map(encode_row, services)))


def encode_row(service: Service) -> bytes:
    """Encode one instance as a row of the definitions."""
    meta = pack_warning_weight(service.meta, service.warning_weight)
    row = (
        service.id,
        service.name,
        service.port,
        service.address,
        service.tags,
        dict(sorted(meta.items())),
        service.weight,
        service.checks,
    )
    # Later fields go by name into an extra last column.
    later = {
        name: dict(sorted(value.items())) if isinstance(value, Mapping) else value
        for name, value in later_values(service).items()
    }
    return msgpack.encode((*escaped(row), later) if later else escaped(row))


def decode_row(row: bytes, position: int, ignored: list[str] | None = None) -> Service:
    """Decode one row of service definitions as an instance with health `passing`.

    Raises WireError.

    A phrase for each field that this release does not know is appended to `ignored`.
    """
    columns: Row = decode_checked(ROW, Raw(row), f"instance {position + 1}")
    if columns.later and ignored is not None:
        unknown = sorted(columns.later.keys() - later_defaults(Service).keys())
        ignored += [f"the field {name[:40]!r} is ignored" for name in unknown]
    return _service(columns)


def decode_definitions(data: bytes, known: Mapping[bytes, Service] = {}) -> Instances:
    """Decode a member's service definitions, skipping invalid instances.

    `known` has instances that are decoded already, by their encoded row.

    The strings end up in files and DNS answers, so they are checked like the node's own.
    """
    found = Instances({}, [])
    try:
        rows = rows_of(data)
    except WireError as error:
        return Instances({}, [str(error)])
    ids: set[str] = set()
    for position, row in enumerate(rows):
        try:
            service = known.get(row) or decode_row(row, position, found.faults)
            if service.id in ids:
                raise WireError(f"two instances have the same id, {service.id[:40]!r}")
        except WireError as error:
            found.faults.append(str(error))
        else:
            ids.add(service.id)
            found.valid[position] = service
    return found


def _service(row: Row) -> Service:
    """Turn a row into an instance, checking its text and address. Raises WireError."""
    instance, name, port, address, tags, meta, weight, checks, plain = astuple(row)
    later = _later_values(instance, plain) if plain else {}
    text = "".join((instance, name, *tags, *meta, *meta.values(), *checks))
    if later:
        text += "".join(texts_in(list(later.values())))
    if MARK in text:
        instance, name, tags, meta, checks = unescaped((instance, name, tags, meta, checks))
    if not is_printable(text):
        raise WireError(f"the instance {instance[:40]!r} has text that is not printable")
    if address and not is_service_address(address):
        raise WireError(f"the instance {instance[:40]!r} has the address {address[:80]!r}")
    if WHOLE_KEY in meta:
        raise WireError(f"the instance {instance[:40]!r} has the reserved key {WHOLE_KEY!r}")
    if len(text) + len(tags) + len(checks) <= _SHARED_MAX:
        instance, name, tags, checks = map(_interned, (instance, name, tags, checks))
    own_meta, warning_weight = unpack_warning_weight(meta)
    return Service(
        id=instance,
        name=name,
        port=port,
        address=address,
        tags=tags,
        meta=own_meta,
        weight=weight,
        warning_weight=warning_weight,
        checks=checks,
        **later,
    )


def _later_values(instance: str, plain: Mapping[str, Any]) -> dict[str, Any]:
    """Convert an instance's known later fields to their types. Raises WireError."""
    try:
        return asdict(convert(plain, later_fields(Service)))
    except ValidationError as error:
        raise WireError(f"the instance {instance[:40]!r}: {error}") from None


@lru_cache(maxsize=1024)
def _interned(value: Hashable) -> Any:
    """Return a recent value that equals this one, so that both share their memory."""
    return value
