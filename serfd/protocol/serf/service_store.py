"""Definitions of services by their digest: one copy, however many members have the same."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from serfd.base.bounded import Sizes
from serfd.events import HEALTHS, Service
from serfd.protocol.formats import NAMED_MAX
from serfd.protocol.wire.service_messages import Announcement
from serfd.protocol.wire.service_rows import INSTANCES_MAX, pieces_of

MEMORY_MAX = 256 << 20
"""The most bytes of memory for all members' service definitions, by a generous estimate."""
RESERVE = 1 / 8
"""Extra memory, as a fraction of `MEMORY_MAX`, for updates from members whose services are already
stored. Without it, a full catalog would go on serving instances that those members have removed."""
UNUSED_MAX = 16
"""The most service definitions that are kept although no member announces them any more, because
other members may still ask for them."""
_INSTANCE_COST = 1024
_STRING_COST = 96


class _Entry:
    """One set of definitions: encoded, decoded, and an estimate of its memory."""

    __slots__ = ("data", "faults", "memory_bytes", "positions", "services", "unwell")

    def __init__(
        self, data: bytes, by_position: Mapping[int, Service], faults: Sequence[str]
    ) -> None:
        self.data = data
        self.faults = tuple(dict.fromkeys(faults))[: NAMED_MAX + 1]
        self.services = services = tuple(by_position.values())
        self.positions = bytes(by_position)
        """For each valid instance, its position in the health bits of the member's tag `svc~`.
        Invalid instances take up positions there too."""
        self.unwell: dict[tuple[int, int], Service] = {}
        """Cached copies of instances that do not pass, by the instance's index and its health."""
        strings = sum(
            len(service.tags) + 2 * len(service.meta) + len(service.checks) for service in services
        )
        # Beside its encoding, a character can take four bytes.
        self.memory_bytes = (
            5 * len(data) + _INSTANCE_COST * (1 + len(services)) + _STRING_COST * strings
        )

    def with_health(self, index: int, health: int) -> Service:
        if (index, health) not in self.unwell:
            service = self.services[index]
            # An instance whose program has ended is announced as "maint", but is critical.
            shown = "critical" if service.has_ended else HEALTHS[health]
            self.unwell[index, health] = replace(service, health=shown)
        return self.unwell[index, health]


class ServiceStore:
    """Stores members' service definitions by digest while they are in use, and a few unused."""

    def __init__(self, sizes: Sizes) -> None:
        self._entries: dict[bytes, _Entry] = {}
        self._retain_counts: Counter[bytes] = Counter()
        self._unused: dict[bytes, None] = {}
        self._cost = 0
        sizes.add(
            "definitions of services", self._entries, lambda: len(self._retain_counts) + UNUSED_MAX
        )

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._entries

    @property
    def is_full(self) -> bool:
        """Whether the memory limit leaves no room for a further member's service definitions."""
        return (
            self._cost - sum(self._entries[digest].memory_bytes for digest in self._unused)
            >= MEMORY_MAX
        )

    def has_room(self, *, is_change: bool) -> bool:
        """Whether more service definitions fit into memory, after dropping unused ones if needed.

        With `is_change`, they replace a member's stored ones, and may use the `RESERVE`.
        """
        while self._unused and self._cost >= MEMORY_MAX:
            self._forget_oldest()
        return self._cost < (MEMORY_MAX * (1 + RESERVE) if is_change else MEMORY_MAX)

    def add(
        self,
        digest: bytes,
        data: bytes,
        services: Mapping[int, Service],
        faults: Sequence[str] = (),
    ) -> None:
        """Store a member's service definitions: encoded in `data`, and decoded in `services`.

        The caller must `retain` the digest to keep them.
        """
        if digest not in self._entries:
            entry = self._entries[digest] = _Entry(data, services, faults)
            self._cost += entry.memory_bytes

    def faults(self, digest: bytes) -> Sequence[str]:
        """Return phrases for the first few parts of stored definitions that could not be read."""
        return self._entries[digest].faults

    def retain(self, digest: bytes) -> None:
        """Count one more member that uses the definitions with this digest, so that they stay."""
        self._retain_counts[digest] += 1
        self._unused.pop(digest, None)

    def release(self, digest: bytes) -> None:
        """Undo one `retain` of a digest; definitions that nobody retains may be dropped."""
        self._retain_counts[digest] -= 1
        if not self._retain_counts[digest]:
            del self._retain_counts[digest]
            if digest in self._entries:
                self._unused[digest] = None
            if len(self._unused) > UNUSED_MAX:
                self._forget_oldest()

    def encoded(self, digests: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the encoded definitions for each of these digests that the store knows."""
        return {digest: self._entries[digest].data for digest in digests if digest in self}

    def by_row(self, digest: bytes) -> dict[bytes, Service]:
        """Return the instances stored under `digest`, each by the bytes of its encoded row.

        Definitions with faults give none, so that their rows are read and reported again.
        """
        # When a member's definitions change, the rows that are the same need no decoding again.
        entry = self._entries[digest]
        if entry.faults:
            return {}
        rows = pieces_of(entry.data)[1:]  # the first piece is the array's header
        return {
            rows[at]: service for at, service in zip(entry.positions, entry.services, strict=True)
        }

    def services(self, announced: Announcement) -> tuple[Service, ...]:
        """Return the stored instances for a member's announcement, with the health it announces."""
        entry = self._entries[announced.digest]
        healths = announced.healths % (1 << 2 * INSTANCES_MAX)  # a tag has room for more
        if not healths:
            return entry.services
        services = list(entry.services)
        # Each position has two bits, an index into `HEALTHS`; 0 is passing. Take the highest pair
        # that is not 0, until none is left.
        while healths:
            position = (healths.bit_length() - 1) // 2
            health, healths = divmod(healths, 1 << 2 * position)
            index = entry.positions.find(position)
            if index >= 0:
                services[index] = entry.with_health(index, health)
        return tuple(services)

    def _forget_oldest(self) -> None:
        digest = next(iter(self._unused))
        del self._unused[digest]
        entry = self._entries.pop(digest)
        self._cost -= entry.memory_bytes
