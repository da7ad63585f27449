"""A member as gossip knows it: state, address, versions."""

from dataclasses import dataclass
from enum import IntEnum
from ipaddress import IPv6Address

from serfd.base.address import unmap_ipv4
from serfd.protocol.effects import Address
from serfd.protocol.wire.swim_messages import Alive

PROTOCOL_MIN = 1
PROTOCOL_MAX = 5
PROTOCOL = 2
"""The versions of memberlist's protocol that this node understands, and the one it speaks
(spec/gossip 5.10)."""
VERSIONS_SIZE = 6
"""Numbers in a member's `versions`."""

IPV4_SIZE = 4
ADDRESS_SIZES = (IPV4_SIZE, 16)
"""Bytes that an address can have."""

_PROTOCOL_AT = 0
_SERF_PROTOCOL_AT = 3
"""Where in `versions` the three numbers of each protocol begin."""


class State(IntEnum):
    """A member's state; the numbers are those on the wire."""

    ALIVE = 0
    """The member has announced its incarnation, and no accusation of that one is known."""
    SUSPECT = 1
    """Some node has probed this incarnation in vain. The member may still run, and refute that."""
    DEAD = 2
    """The member has not refuted in time, or its heartbeats have ended. It may only be cut off."""
    LEFT = 3
    """The member has declared itself dead, so its silence is no failure."""


@dataclass(eq=False, repr=False, slots=True)
class Peer:
    """One entry of the member table. Only the table changes its state."""

    name: str
    addr: bytes
    """4 or 16 bytes, kept exactly as received (spec/gossip 13.2)."""
    port: int
    meta: bytes
    versions: bytes
    """Six numbers: memberlist protocol min, max, current; Serf protocol min, max, current."""
    incarnation: int = 0
    state: State = State.DEAD
    changed_at: float = 0.0
    """When the state last changed; monotonic seconds."""
    is_known: bool = False
    """Whether it has answered this node at its address; otherwise, only rumours place it there.
    """
    told_by: Address | None = None
    """Where the last rumour that it is alive came from."""
    round_trip: float = 0.0
    """Seconds of the last round trip to it that `Pacing` has measured; 0 if there is none."""
    has_refuted: bool = False
    """Whether it has refuted a suspicion since that measurement."""
    _address: Address | None = None
    _address_of: bytes = b""
    """The `addr` from which `_address` was made."""

    @property
    def address(self) -> Address:
        """The address of its socket."""
        known = self._address
        if known is None or self._address_of is not self.addr or known.port != self.port:
            known = self._address = socket_address(self.addr, self.port)
            self._address_of = self.addr
        return known

    @property
    def protocol_max(self) -> int:
        """The newest memberlist protocol that it understands, which may be used with it."""
        return self.versions[1]

    @property
    def is_present(self) -> bool:
        """Whether it is believed to run: alive or suspect."""
        return self.state <= State.SUSPECT

    def as_alive(self) -> Alive:
        """Return the rumour that it is alive, with its present incarnation, address and tags."""
        return Alive(self.incarnation, self.name, self.addr, self.port, self.meta, self.versions)

    def is_alive_as(self, said: Alive) -> bool:
        """Whether it is alive exactly as a rumour says, so that the rumour changes nothing."""
        return (
            self.incarnation == said.incarnation
            and self.state is State.ALIVE
            and self.addr == said.addr
            and self.port == said.port
            and self.meta == said.meta
            and self.versions == said.vsn
        )


def socket_address(addr: bytes, port: int) -> Address:
    """Return the address in the form that sockets need: a string, IPv4 in IPv4 form."""
    addr = unmap_ipv4(addr)
    if len(addr) == IPV4_SIZE:
        return Address(".".join(map(str, addr)), port)
    return Address(str(IPv6Address(addr)), port)


def versions_misfit(theirs: bytes, ours: bytes) -> str | None:
    """Why two nodes with these versions are not compatible, or None (spec/gossip 4.4)."""
    if len(theirs) != VERSIONS_SIZE:
        return f"it has {len(theirs)} version numbers, expected {VERSIONS_SIZE}"
    for kind, at in (("protocol", _PROTOCOL_AT), ("delegate protocol", _SERF_PROTOCOL_AT)):
        low, high, speaks = theirs[at : at + 3]
        our_low, our_high, we_speak = ours[at : at + 3]
        if not our_low <= speaks <= our_high or not low <= we_speak <= high or low == 0:
            return (
                f"{kind} version ({speaks}) is incompatible: it understands [{low}, {high}], "
                f"we speak {we_speak} and understand [{our_low}, {our_high}]"
            )
    return None
