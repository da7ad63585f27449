"""Members that share no key with this node, so that neither can read the other's streams.

That happens when keys are changed on one side of a partition and the old one is removed: the two
sides cannot merge until they have a key in common again.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from serfd.base.limits import Bucket
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.serf.members import Members

LOOKS_PER_SECOND = 5.0
"""How often it is looked up whether an address is a member's; strangers may open any number of
streams, and a lookup takes time."""
RECENT = 90.0
"""Seconds for which such a stream counts as a current problem."""


@dataclass(eq=False, repr=False)
class OtherKeys:
    """Counts and logs the streams with members that no key of this node decrypted."""

    context: Context
    own_name: str
    members: Members

    def __post_init__(self) -> None:
        self._looks = Bucket(LOOKS_PER_SECOND, LOOKS_PER_SECOND)
        self.streams = 0
        """How many such streams there were since the start."""
        self._last = (0.0, "")

    @property
    def recent(self) -> str:
        """The last member that such a stream has identified, unless that was long ago."""
        at, name = self._last
        return name if self.context.now - at < RECENT else ""

    def stream_undecryptable(self, at: Address) -> None:
        """No key decrypted a stream. `at`: the peer; if it connected, its port may be any."""
        if not self._looks.take(self.context.now):
            return
        there = [record.peer for record in self.members if record.peer.address.host == at.host]
        if all(peer.name == self.own_name for peer in there):
            return
        self.streams += 1
        name = _name_at(at, there)
        if name:
            self._last = self.context.now, name
        self.context.log.warn_limited(
            "other keys" if name else "other keys of an unknown node",
            "%s at %s and this node have no key in common: see docs/operate/encryption.md",
            name or "A node",
            at.host,
        )


def _name_at(at: Address, there: Sequence[Peer]) -> str:
    """Return which of the members on a host is at this address; empty if that is not certain."""
    for peer in there:
        if peer.address == at:
            return peer.name
    # A member at any address of the loopback network connects from 127.0.0.1.
    if len(there) == 1 and not ip_address(at.host).is_loopback:
        return there[0].name
    return ""
