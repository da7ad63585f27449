"""mDNS: nodes of a named cluster find each other in the local network (spec/agent 8; RFC 6762).

Every node answers questions for the cluster's name, and asks for it once a minute. Import this only
when `discover` is set, because Twisted's DNS costs memory.
"""

import errno
import logging
import socket
from collections.abc import Callable, Collection, Sequence
from dataclasses import KW_ONLY, dataclass
from random import Random
from typing import Any, NamedTuple

from serfd.base.errors import UnavailableError
from serfd.base.limits import Bucket, LimitedLog
from serfd.protocol.effects import Address
from serfd.system.discovery.messages import Service, decode, entries, question
from serfd.system.discovery.sockets import (
    GROUPS,
    PORT,
    MulticastSocket,
    group_membership,
    open_listener,
    outgoing_interface,
    system_chooses_another,
)
from serfd.system.timer import Timer

POLL_INTERVAL = 60.0
"""Seconds from one question to the next."""
BATCH_WAIT = 0.1
"""Seconds without a new address after which the collected ones are reported."""
FOUND_MAX = 32
"""New addresses reported from one question to the next; a node that joins one learns of all."""
PACKETS_PER_SECOND_MAX = 100
"""Packets that are decoded, among those that may concern this node."""
ANSWERS_PER_SECOND_MAX = 50
"""Responses to questions over mDNS."""

_log = logging.getLogger("serfd.agent.mdns")


class _Link(NamedTuple):
    """An address family and an interface, on which the node uses mDNS's multicast group."""

    family: socket.AddressFamily
    interface: str
    """Empty if the system chooses it."""


@dataclass(eq=False, repr=False)
class Mdns:
    """Answers other nodes' questions, and asks its own."""

    _reactor: Any
    service: Service
    """What this node announces."""
    _: KW_ONLY
    families: Sequence[socket.AddressFamily]
    """IPv4, IPv6, or both."""
    interface: str
    """The name of the network interface; empty if the system chooses it."""
    also_default: bool = False
    """Whether to use the system's choice besides `interface`."""
    known: Callable[[], Collection[Address]]
    """Returns the addresses that are not to be reported."""
    found: Callable[[list[Address]], None]
    """Is called with new addresses, at most once for each from one question to the next."""
    rng: Random
    """Chooses the IDs of the questions."""

    def __post_init__(self) -> None:
        """Open nothing yet: see `listen` and `poll`."""
        self._listeners: dict[_Link, MulticastSocket] = {}
        self._askers: list[MulticastSocket] = []
        """The sockets of the latest question; answers arrive there."""
        self._excluded: Collection[Address] = ()
        """What `known` returned at the latest question."""
        self._seen: set[Address] = set()
        """Addresses found since the latest question."""
        self._batch: list[Address] = []
        """The new addresses that have not been passed to `found` yet."""
        self._next_poll = Timer(self._reactor, self.poll)
        self._end_of_batch = Timer(self._reactor, self._report)
        self._packets = Bucket(PACKETS_PER_SECOND_MAX, PACKETS_PER_SECOND_MAX)
        self._answers = Bucket(ANSWERS_PER_SECOND_MAX, ANSWERS_PER_SECOND_MAX)
        self._limited_log = LimitedLog(_log)
        self._failure = ""
        """Why the latest poll failed; empty if it did not."""

    def listen(self) -> None:
        """Answer questions from now on.

        Raises UnavailableError if another program has the port and does not share it.
        """
        for link in self._links():
            family = link.family
            try:
                self._listen(link)
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    raise UnavailableError(
                        f"cannot listen on {GROUPS[family]} port {PORT} (UDP, discover): another "
                        "program has it and does not share it"
                    ) from None
                # No IPv6, or no network yet: each poll tries again.
                _log.debug("cannot answer on %s: %s", GROUPS[family], error)

    def poll(self) -> None:
        """Ask now, and again every minute."""
        self._next_poll.set(POLL_INTERVAL)
        self._excluded = frozenset(self.known())
        self._seen.clear()
        self._close_askers()
        failures: list[str] = []
        links = self._links()
        for link in self._listeners.keys() - links:
            self._listeners.pop(link).close()
        for link in links:
            try:
                self._listen(link)
                self._ask(link)
            except OSError as error:
                _log.debug("cannot ask on %s: %s", GROUPS[link.family], error)
                failures.append(f"{GROUPS[link.family]}: {error.strerror}")
        failure = "; ".join(failures) if len(failures) == len(links) else ""
        if failure and failure != self._failure:
            _log.error("Failed to poll for new hosts: %s", failure)
        self._failure = failure

    def stop(self) -> None:
        """Neither ask nor answer any more."""
        self._next_poll.cancel()
        self._end_of_batch.cancel()
        self._close_askers()
        for listener in self._listeners.values():
            listener.close()
        self._listeners.clear()

    # Steps.

    def _links(self) -> list[_Link]:
        """Return where to ask and answer now; routes and interfaces may change."""
        links = [_Link(family, self.interface) for family in self.families]
        if not (self.interface and self.also_default):
            return links
        try:
            index = socket.if_nametoindex(self.interface)
        except OSError:
            return [_Link(family, "") for family in self.families]
        others = [family for family in self.families if system_chooses_another(family, index)]
        return links + [_Link(family, "") for family in others]

    def _listen(self, link: _Link) -> None:
        """Open the listening socket unless it is open, and join the group. Raises OSError."""
        family = link.family
        index = socket.if_nametoindex(link.interface) if link.interface else 0
        listener = self._listeners.get(link)
        if listener is not None and listener.index != index:
            listener.close()  # the interface was removed, and a new one has its name
        if listener is None or listener.is_closed:
            opened = open_listener(family, index)
            listener = MulticastSocket(self._reactor, opened, index, self._received)
            self._listeners[link] = listener
        # With every poll, because the interface that the system chooses may have changed.
        try:
            listener.socket.setsockopt(*group_membership(family, index))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:  # it has joined already
                raise

    def _ask(self, link: _Link) -> None:
        family = link.family
        index = self._listeners[link].index
        # Each question has its own port, where answers are read until the next question.
        asker = socket.socket(family, socket.SOCK_DGRAM)
        self._askers.append(MulticastSocket(self._reactor, asker, index, self._received))
        if index:
            asker.setsockopt(*outgoing_interface(family, index))
        packet = question(self.service.cluster, self.rng.getrandbits(16))
        asker.sendto(packet, (GROUPS[family], PORT))

    def _close_askers(self) -> None:
        for asker in self._askers:
            asker.close()
        self._askers.clear()

    def _received(self, at: MulticastSocket, data: bytes, source: Any) -> None:
        """Collect the addresses in an answer, or answer a question, within the rate limits."""
        if not self.service.may_concern(data):
            return
        if not self._packets.take(self._reactor.seconds()):
            self._ignore(source, f"more than {PACKETS_PER_SECOND_MAX} in a second")
            return
        try:
            message = decode(data)
        except ValueError as error:
            self._ignore(source, str(error))
            return
        if message.opCode or message.rCode:
            return
        if message.answer:
            self._collect(entries(message, self.service.cluster))
        elif at not in self._askers:
            self._answer(at, self.service.answer(message), source)

    def _answer(self, at: MulticastSocket, answer: bytes, source: Any) -> None:
        if not answer:
            return
        if not self._answers.take(self._reactor.seconds()):
            self._ignore(source, f"more than {ANSWERS_PER_SECOND_MAX} questions in a second")
            return
        try:
            at.socket.sendto(answer, source)
        except OSError as error:
            _log.debug("cannot answer %s: %s", source[0], error)

    def _collect(self, addresses: list[Address]) -> None:
        for address in addresses:
            if address in self._excluded or address in self._seen or len(self._seen) >= FOUND_MAX:
                continue
            self._seen.add(address)
            self._batch.append(address)
            self._end_of_batch.set(BATCH_WAIT)

    def _report(self) -> None:
        batch, self._batch = self._batch, []
        self.found(batch)

    def _ignore(self, source: Any, why: str) -> None:
        self._limited_log(
            logging.DEBUG,
            "ignored",
            self._reactor.seconds(),
            "Ignoring a packet from %s: %s",
            source[0],
            why,
        )
