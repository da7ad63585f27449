"""`Server`: receives queries over UDP and TCP from permitted clients."""

from collections.abc import Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Any, TypeAlias

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

from serfd.hooks import Address, Agent, Timer

from .answers import LOOPBACK, NETWORK, TCP, Responder
from .messages import Code, read, refuse
from .this_machine import ThisMachine

CONNECTIONS_MAX = 128
"""TCP clients at the same time. One more replaces the client that has been silent longest."""
SILENCE_MAX = 10
"""Seconds in which a TCP client must send a complete query and read the answer before it."""
QUERY_SIZE_MAX = 4096
"""Bytes of a query over TCP."""
QUERIES_PER_TURN = 32
"""Queries of one TCP client that are answered before the daemon does other work."""
UNANSWERED_MAX = 32
"""Queries of one TCP client that wait for recursors; further ones are not read meanwhile."""
LOG_INTERVAL = 60.0
"""Seconds between two warnings about clients that are not permitted."""

Network: TypeAlias = IPv4Network | IPv6Network


class Server(Factory):
    """Passes queries to the responder, and its answers to the clients."""

    noisy = False

    def __init__(
        self,
        agent: Agent,
        responder: Responder,
        allowed: Sequence[Network],
        recursive: Sequence[Network] = (),
    ) -> None:
        """Clients on this machine may ask anything, and those in `allowed` for serfd's names.

        Queries for other names go to the recursors, but only for clients on this machine, and for
        allowed clients that are also in `recursive`.
        """
        self._agent = agent
        self._allowed = allowed
        self._recursive = recursive
        self._machine = ThisMachine(agent.reactor.seconds)
        self._logged_at = -LOG_INTERVAL
        self.responder = responder
        self.connections: dict[Connection, None] = {}
        """The open TCP connections; the one that has been silent longest comes first."""

    def listen(self, where: str) -> str:
        """Open both ports; return their address. Raises ConfigError."""
        tcp = self._agent.listen(where, self)
        self._host = tcp.address.rpartition(":")[0].strip("[]")
        self._udp = self._agent.listen_udp(tcp.address, self.received)
        return tcp.address

    def received(self, query: bytes, source: Address) -> None:
        """Answer a datagram."""
        if self._is_local(source.host):
            answer = self.responder.respond(query, LOOPBACK, may_recurse=True)
        elif self._may_ask(source.host):
            may_recurse = _is_in(self._recursive, source.host)
            answer = self.responder.respond(query, NETWORK, may_recurse=may_recurse)
        else:
            request = read(query)
            # Shorter than any query, so that it is useless for amplification attacks.
            answer = refuse(query, request.flags, Code.REFUSED) if request else b""
        # The answer is a Deferred if a recursor is asked, and empty if nothing is to be sent.
        if not isinstance(answer, bytes):
            _ = answer.addCallback(self._udp.send, source)
        elif answer:
            self._udp.send(answer, source)

    def buildProtocol(self, addr: IAddress | None) -> Connection | None:
        """Accept a TCP client. None closes the connection."""
        host = getattr(addr, "host", "")
        is_local = self._is_local(host)
        if not (is_local or self._may_ask(host)):
            return None
        return Connection(self, self._agent, may_recurse=is_local or _is_in(self._recursive, host))

    def opened(self, connection: Connection) -> None:
        """Remember a connection; if there are too many, close a silent one."""
        if len(self.connections) >= CONNECTIONS_MAX:
            self._agent.metrics.count("replaced_clients")
            next(iter(self.connections)).close()
        self.connections[connection] = None

    def heard(self, connection: Connection) -> None:
        """Note that a connection was not silent. One that has just been closed is ignored."""
        if connection in self.connections:
            self.connections[connection] = self.connections.pop(connection)

    def _is_local(self, host: str) -> bool:
        return host == self._host or self._machine.has(host)

    def _may_ask(self, host: str) -> bool:
        """Whether a client is in `allowed`; if not, count it and log it now and then."""
        if _is_in(self._allowed, host):
            return True
        self._agent.metrics.count("strangers")
        now = self._agent.reactor.seconds()
        if now - self._logged_at >= LOG_INTERVAL:
            self._logged_at = now
            self._agent.logger.warning("refused a query from %s, which is not in `allow`", host)
        return False


def _is_in(networks: Sequence[Network], host: str) -> bool:
    if not networks:
        return False
    address = ip_address(host)
    address = getattr(address, "ipv4_mapped", None) or address
    return any(address in network for network in networks)


class Connection(Protocol):
    """A TCP client. It may send several queries without waiting for the answers. RFC 7766."""

    transport: Any

    def __init__(self, server: Server, agent: Agent, *, may_recurse: bool) -> None:
        self._server = server
        self._agent = agent
        self._may_recurse = may_recurse
        self._unanswered = 0
        """Queries that wait for recursors. Later ones may overtake them."""
        self._unread = b""
        self._is_client_stalled = False
        self._next_turn = Timer.in_plugin(agent, self._answer)
        """Set while further queries wait to be answered."""

    def connectionMade(self) -> None:
        """Limit the client's time, and the answers that wait for it."""
        self._deadline = self._agent.reactor.callLater(SILENCE_MAX, self.close)
        self.transport.registerProducer(self, streaming=True)
        self._server.opened(self)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Forget the client."""
        if self._deadline.active():
            self._deadline.cancel()
        self._next_turn.cancel()
        self._server.connections.pop(self, None)

    def close(self) -> None:
        """Close the connection, even if the client does not read."""
        self._server.connections.pop(self, None)
        self.transport.abortConnection()

    def dataReceived(self, data: bytes) -> None:
        """Answer the queries that are complete."""
        self._unread += data
        if not self._next_turn.is_set:
            self._answer()

    def pauseProducing(self) -> None:
        """Stop answering: the client does not read."""
        self._is_client_stalled = True
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Continue: the client has read its answers."""
        self._is_client_stalled = False
        if not self._next_turn.is_set:
            self._answer()

    def stopProducing(self) -> None:
        """Do nothing: the connection has ended, and `connectionLost` follows."""

    def _answer(self) -> None:
        """Answer some queries now, and the others after the daemon's other work."""
        for _ in range(QUERIES_PER_TURN):
            if self._is_client_stalled:
                return
            if self._unanswered >= UNANSWERED_MAX:
                self.transport.pauseProducing()
                return
            size = int.from_bytes(self._unread[:2], "big")
            if size > QUERY_SIZE_MAX:
                self.close()
                return
            if len(self._unread) < max(2, 2 + size):
                self.transport.resumeProducing()
                return
            query = self._unread[2 : 2 + size]
            self._unread = self._unread[2 + size :]
            answer = self._server.responder.respond(query, TCP, may_recurse=self._may_recurse)
            if not answer:
                self.close()
                return
            self._server.heard(self)
            self._deadline.reset(SILENCE_MAX)
            if isinstance(answer, bytes):
                self._write(answer)
            else:
                self._unanswered += 1
                _ = answer.addCallback(self._resolved)
        self.transport.pauseProducing()
        self._next_turn.set_within(0)

    def _resolved(self, answer: bytes) -> None:
        self._unanswered -= 1
        if self not in self._server.connections:
            return
        self._write(answer)
        if self._unanswered == UNANSWERED_MAX - 1:
            self._next_turn.set_within(0)

    def _write(self, answer: bytes) -> None:
        self.transport.write(len(answer).to_bytes(2, "big") + answer)
