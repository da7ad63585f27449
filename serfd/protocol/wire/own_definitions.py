"""`OwnDefinitions`: this node's instances, encoded. A change encodes only those that differ."""

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import NamedTuple

from msgspec.structs import replace

from serfd.base.errors import CommandError, WireError
from serfd.events import Service
from serfd.protocol.wire import service_messages as wire
from serfd.protocol.wire.excerpts import DEFINITIONS_MAX, EXCERPT_ROWS_MAX
from serfd.protocol.wire.service_messages import WHOLE_MAX
from serfd.protocol.wire.service_rows import INSTANCES_MAX, joined


class _Row(NamedTuple):
    given: Service
    """The caller's instance with the health `passing`. The same object needs no comparison."""
    decoded: Service
    encoded: bytes


class OwnDefinitions:
    """The encoded instances of this node. They are immutable, valid, and within the limits."""

    def __init__(self, rows: Sequence[_Row] = ()) -> None:
        self._given = [row.given for row in rows]
        self._rows = {row.given.id: row for row in rows}
        self.services = [row.decoded for row in rows]
        """The instances as other members will decode them, each with the health `passing`."""
        self.encoded = joined([row.encoded for row in rows])

    @cached_property
    def digest(self) -> bytes:
        """The digest by which other members ask for these definitions."""
        return wire.digest_of(self.encoded)

    def changed_to(
        self, services: Sequence[Service], checked: OwnDefinitions | None = None
    ) -> OwnDefinitions:
        """Return the definitions of `services`, encoding only what differs. Raises CommandError.

        `checked` is an earlier result, which is returned again if it has these services.
        """
        if len(services) > INSTANCES_MAX:
            raise CommandError(f"a node can have at most {INSTANCES_MAX} instances of services")
        wanted = [
            service if service.health == "passing" else replace(service, health="passing")
            for service in services
        ]
        for known in (self, checked):
            if known is not None and wanted == known._given:
                return known
        rows = []
        for position, service in enumerate(wanted):
            row = self._rows.get(service.id)
            if row is None or not (row.given is service or row.given == service):
                row = _row_of(service, position)
            rows.append(row)
        changed = OwnDefinitions(rows)
        changed._check()
        return changed

    def _check(self) -> None:
        """Raise CommandError if two instances have one id, or the definitions are too large."""
        if len(self._rows) < len(self.services):
            [(twice, _)] = Counter(service.id for service in self.services).most_common(1)
            raise CommandError(f"two instances have the same id, {twice[:40]!r}")
        size = len(self.encoded)
        # The digest of longer definitions is that of an excerpt, so each row must fit into one.
        if size <= DEFINITIONS_MAX:
            return
        largest = max(len(row.encoded) for row in self._rows.values())
        if largest > EXCERPT_ROWS_MAX:
            raise CommandError(
                f"the services of this node would take {size:,} bytes, and one instance "
                f"{largest:,}, at most {EXCERPT_ROWS_MAX:,} are possible for one: shorten their "
                "tags or meta"
            )
        if size > WHOLE_MAX:
            raise CommandError(
                f"the services of this node would take {size:,} bytes, at most {WHOLE_MAX:,} are "
                "possible: shorten their tags or meta"
            )


def _row_of(service: Service, position: int) -> _Row:
    try:
        row = wire.encode_row(service)
        return _Row(service, wire.decode_row(row, position), row)
    except (UnicodeError, WireError) as error:
        raise CommandError(str(error)) from None
