"""How many clients may be connected, and which one is evicted when all slots are taken."""

from collections import Counter
from collections.abc import Collection
from enum import IntEnum
from ipaddress import ip_address
from typing import Final, Protocol

from serfd.base.address import unmap_host
from serfd.base.limits import network_of

CLIENTS_MAX: Final = 256
"""RPC clients at a time."""
LOCAL_SLOTS: Final = 16
"""Slots reserved for clients on this machine."""
SOURCE_SHARE: Final = 64
"""Slots that one source keeps even if others need them."""
IDLE_MIN: Final = 10.0
"""Seconds without a request after which an idle client may be evicted."""

LOCAL: Final = "this machine"
"""The source of clients that connect over loopback or a unix socket."""


class Use(IntEnum):
    """What a client does with its slot; clients with a lower value are evicted first."""

    NONE = 0
    """It was disconnected and is not gone yet."""
    UNTRUSTED = 1
    """It has not authenticated, or has not shaken hands if no key is set."""
    IDLE = 2
    """It has no stream, monitor, query or request."""
    BUSY = 3


class Occupant(Protocol):
    """A connected client."""

    source: str
    active_at: float
    """When it connected or sent its last request, in monotonic seconds."""

    @property
    def use(self) -> Use:
        """What it does with its slot."""


def source_of(host: str) -> str:
    """Return whose share a client counts in; all clients on this machine are one source."""
    return LOCAL if ip_address(unmap_host(host)).is_loopback else network_of(host)


def is_full(clients: Collection[Occupant], source: str) -> bool:
    """Whether no slot is free for a new client from `source`."""
    return len(clients) >= (CLIENTS_MAX if source == LOCAL else CLIENTS_MAX - LOCAL_SLOTS)


def choose_evicted[Client: Occupant](
    clients: Collection[Client], source: str, now: float
) -> Client | None:
    """Return the client to evict for a new client from `source`; None to refuse the new client.

    Clients with the least use of their slot come first; among equals, remote clients before local
    ones, then clients of the source with the most slots, then the one that was silent for longest.
    A busy client, or one that has just been served, is evicted only if it is remote, its source has
    more than its share, and the new client's source has less.
    """
    held = Counter(client.source for client in clients)

    def exceeds_share(client: Client) -> bool:
        return client.source != LOCAL and held[client.source] > SOURCE_SHARE > held[source]

    def may_evict(client: Client) -> bool:
        match client.use:
            case Use.NONE | Use.UNTRUSTED:
                return True
            case Use.IDLE:
                return now - client.active_at >= IDLE_MIN or exceeds_share(client)
            case Use.BUSY:
                return exceeds_share(client)

    return min(
        filter(may_evict, clients),
        key=lambda client: (
            client.use,
            client.source == LOCAL,
            -held[client.source],
            client.active_at,
        ),
        default=None,
    )
