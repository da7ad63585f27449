"""A stand-in for a reactor that looks names up."""

from typing import Any

from twisted.internet.task import Clock

from tests.threads import answer_lookup


class Names:
    """Resolves every name to `addresses`, and counts the lookups; time is that of a `Clock`."""

    def __init__(self, clock: Clock, *addresses: str) -> None:
        self._clock = clock
        self.addresses = list(addresses)
        self.lookups = 0
        self.nameResolver = self
        self.seconds = clock.seconds

    def resolveHostName(self, receiver: Any, name: str) -> None:
        self.lookups += 1
        answer_lookup(self._clock, receiver, name, self.addresses)
