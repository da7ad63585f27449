"""A stand-in for a reactor that looks names up."""

from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock


class Names:
    """Resolves every name to `addresses`, and counts the lookups; time is that of a `Clock`."""

    def __init__(self, clock: Clock, *addresses: str) -> None:
        self.addresses = list(addresses)
        self.lookups = 0
        self.nameResolver = self
        self.seconds = clock.seconds

    def resolveHostName(self, receiver: Any, name: str) -> None:
        self.lookups += 1
        receiver.resolutionBegan(None)
        for address in self.addresses:
            receiver.addressResolved(IPv4Address("TCP", address, 0))
        receiver.resolutionComplete()
