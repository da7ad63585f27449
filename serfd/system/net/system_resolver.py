"""`SystemResolver`: the system's `getaddrinfo`, where no name waits for another.

While the name servers are silent, a lookup blocks its thread for ten seconds or more, and cannot be
cancelled. In a pool, a few such names would hold up all others, even those in /etc/hosts. So each
lookup gets a thread of its own, and all who ask the same question meanwhile share it.
"""

import socket
from collections.abc import Sequence
from threading import Thread
from typing import Any, NamedTuple, TypeAlias

from msgspec import Struct
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred, DeferredSemaphore, execute
from twisted.internet.interfaces import (
    IAddress,
    IHostnameResolver,
    IHostResolution,
    IResolutionReceiver,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from serfd.system.net.threads import for_a_thread
from serfd.system.waiters import Waiters

LOOKUPS_MAX = 256
"""Different names that are looked up at the same time; further ones wait."""

_ADDRESS_TYPES: dict[int, Any] = {socket.AF_INET: IPv4Address, socket.AF_INET6: IPv6Address}
_Addresses: TypeAlias = list[IPv4Address | IPv6Address]


class _Question(NamedTuple):
    host: str
    port: int = 0
    family: int = socket.AF_UNSPEC
    transport: str = "TCP"

    def ask(self) -> _Addresses:
        """Block until the system has answered."""
        kind = socket.SOCK_STREAM if self.transport == "TCP" else socket.SOCK_DGRAM
        found = socket.getaddrinfo(self.host, self.port, self.family, kind)
        return [_ADDRESS_TYPES[family](self.transport, *where) for family, *_, where in found]


@implementer(IHostnameResolver)
class SystemResolver:
    """Looks names up for serfd, and for plugins that use Twisted's endpoints."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._threads = DeferredSemaphore(LOOKUPS_MAX)
        self._waiters_by_question: dict[_Question, Waiters[_Addresses]] = {}

    def look_up(self, host: str) -> Deferred[_Addresses]:
        """Return the addresses of a host. Fails as `socket.getaddrinfo` does."""
        return self._answer(_Question(host))

    def resolveHostName(
        self,
        resolutionReceiver: IResolutionReceiver,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Sequence[type[IAddress]] | None = None,
        transportSemantics: str = "TCP",
    ) -> IHostResolution:
        """Look a name up, as Twisted's interface specifies; after an error there is no address."""

        def report(addresses: _Addresses) -> None:
            for address in addresses:
                resolutionReceiver.addressResolved(address)
            resolutionReceiver.resolutionComplete()

        wanted = [
            family
            for family, address_type in _ADDRESS_TYPES.items()
            if address_type in (addressTypes or ())
        ]
        family = wanted[0] if len(wanted) == 1 else socket.AF_UNSPEC
        answer = self._answer(_Question(hostName, portNumber, family, transportSemantics))
        resolution = _Resolution(hostName, answer)
        resolutionReceiver.resolutionBegan(resolution)
        _ = answer.addErrback(lambda _: []).addCallback(report)
        return resolution

    def _answer(self, question: _Question) -> Deferred[_Addresses]:
        if isIPAddress(question.host) or isIPv6Address(question.host):
            return execute(question.ask)  # no server is asked

        is_new = question not in self._waiters_by_question
        answer = self._waiters_by_question.setdefault(question, Waiters()).wait()
        if is_new:
            _ = self._threads.run(self._in_new_thread, question).addBoth(self._ended, question)
        return answer

    def _in_new_thread(self, question: _Question) -> Deferred[_Addresses]:
        result, work = for_a_thread(self._reactor, question.ask)
        # A daemon thread, because the end of the process need not wait for an answer.
        Thread(target=work, name=f"lookup of {question.host}", daemon=True).start()
        return result

    def _ended(self, outcome: _Addresses | Failure, question: _Question) -> None:
        self._waiters_by_question.pop(question).fire(outcome)


@implementer(IHostResolution)
class _Resolution(Struct, eq=False):
    name: str
    _answer: Deferred[_Addresses]

    def cancel(self) -> None:
        """Complete the resolution now, without addresses."""
        self._answer.cancel()
