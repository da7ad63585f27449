"""Twisted's protocols for gossip over UDP and TCP.

They only move bytes between the sockets and a `TransportListener`, which is the driver.
"""

import os
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Protocol

from twisted.internet import udp
from twisted.internet.error import ConnectError, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IAddress, IConnector
from twisted.internet.protocol import ClientFactory, DatagramProtocol, Factory
from twisted.internet.protocol import Protocol as StreamBase
from twisted.internet.tcp import Connection
from twisted.python import log
from twisted.python.failure import Failure

from serfd.base.address import unmap_host
from serfd.protocol.effects import Address, StreamId
from serfd.system.net.sockets import BoundSocket, limit_segments

PACKET_MAX = 65_536
"""Bytes read of a datagram. Twisted would cut at 8,192, and a cut packet cannot be opened."""
DATAGRAMS_PER_TURN = 64
"""Datagrams that a port reads before other ports and timers have their turn."""


class TransportListener(Protocol):
    """What the protocols report to: `serfd.system.net.driver.Driver`."""

    def packet_received(self, data: bytes, source: Address) -> None:
        """A datagram has arrived."""

    def stream_accepted(self, link: StreamProtocol, peer: Address) -> StreamId | None:
        """A peer has connected. Returns None if the stream is refused."""

    def stream_received(self, stream: StreamId, data: bytes) -> None:
        """Bytes have arrived."""

    def stream_closed(self, stream: StreamId, error: str | None) -> None:
        """A stream has ended, or could not be opened."""


class UdpPort(udp.Port):
    """Receives datagrams on a bound socket, and leaves time for everything else.

    Twisted's own port reads up to 256 KiB at a time. Those are thousands of small datagrams, and
    any number of empty ones, so a flood of them would stop the daemon.
    """

    def __init__(self, bound: socket.socket, protocol: DatagramProtocol, reactor: Any) -> None:
        """Start to receive on `bound`, which the caller must not use any more."""
        host = bound.getsockname()[0]
        super().__init__(  # type: ignore[no-untyped-call]
            None, protocol, host, maxPacketSize=PACKET_MAX, reactor=reactor
        )
        self._bound = BoundSocket(bound)
        self._readable = select.poll()
        self._readable.register(bound, select.POLLIN)
        self.startListening()  # type: ignore[no-untyped-call]

    def createInternetSocket(self) -> Any:
        """Return the socket that was taken over."""
        return self._bound

    def write(self, datagram: bytes, addr: Any = None) -> None:
        """Send a datagram, checking its address once rather than four times. Raises OSError."""
        socket.inet_pton(self.addressFamily, addr[0].partition("%")[0])  # a name's lookup blocks
        self.socket.sendto(datagram, addr)

    def doRead(self) -> None:
        """Read some of the datagrams that have arrived; the reactor calls again for the others."""
        for count in range(DATAGRAMS_PER_TURN):
            # Most datagrams come alone, and to ask costs less than the error of a read in vain.
            if count == 1 and not self._readable.poll(0):
                return
            try:
                data, source = self.socket.recvfrom(self.maxPacketSize)
            except OSError:
                return  # no more datagrams
            try:
                self.protocol.datagramReceived(data, source[:2])
            except Exception:  # noqa: BLE001 - a reactor closes a port that raises
                log.err()


class PacketProtocol(DatagramProtocol):
    """Receives gossip's datagrams."""

    def __init__(self, listener: TransportListener) -> None:
        self._listener = listener

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        self._listener.packet_received(datagram, peer_address(addr[0], addr[1]))


class StreamProtocol(StreamBase):
    """One TCP connection, opened by this node or by a peer."""

    transport: Connection

    def __init__(self, listener: TransportListener, stream: StreamId | None = None) -> None:
        """`stream` is its number if this node opens it; a peer's stream gets one when accepted."""
        self._listener = listener
        self._stream = stream
        self._unsent: list[bytes] = []
        self._is_closing = False

    def write(self, data: bytes) -> None:
        """Send now, or as soon as the connection is open."""
        if self.connected:
            self.transport.write(data)
        else:
            self._unsent.append(data)

    def close(self) -> None:
        """Close after the last write."""
        self._is_closing = True
        if self.connected:
            self.transport.loseConnection()

    def abort(self) -> None:
        """Close now."""
        if self.connected:
            self.transport.abortConnection()

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        if self._stream is None:
            peer = self.transport.getPeer()
            self._stream = self._listener.stream_accepted(self, peer_address(peer.host, peer.port))
        for data in self._unsent:
            self.transport.write(data)
        self._unsent.clear()
        if self._is_closing:
            self.transport.loseConnection()

    def dataReceived(self, data: bytes) -> None:
        if not self._is_closing and self._stream is not None:
            self._listener.stream_received(self._stream, data)

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        if self._stream is not None:
            error = None if reason.check(ConnectionDone) else _read_error(reason)
            self._listener.stream_closed(self._stream, error)


class AcceptFactory(Factory):
    """Builds the protocol for each peer that connects."""

    noisy = False

    def __init__(self, listener: TransportListener) -> None:
        self._listener = listener

    def buildProtocol(self, addr: IAddress | None) -> StreamProtocol:
        return StreamProtocol(self._listener)


@dataclass(eq=False)
class ConnectFactory(ClientFactory):
    """Opens one connection."""

    link: StreamProtocol
    to: Address
    failed: Callable[[str], None]
    """Is called with the reason, worded as by Serf's agents, if connecting fails."""
    packet_size_max: int | None = None
    """See `limit_segments`."""

    noisy = False

    def startedConnecting(self, connector: Any) -> None:
        # Twisted has made the socket, and connects it in the reactor's next iteration.
        with suppress(AttributeError):  # it could make none, and will report that
            limit_segments(connector.transport.getHandle(), self.packet_size_max)

    def buildProtocol(self, addr: IAddress | None) -> StreamProtocol:
        return self.link

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        self.failed(f"dial tcp {self.to}: {_connect_error(reason)}")


def _connect_error(reason: Failure) -> str:
    """Return the reason in Serf's words: users' scripts look for `connection refused`."""
    error = reason.value
    number = error.osError if isinstance(error, ConnectError) else None
    if isinstance(number, int):
        return f"connect: {os.strerror(number).lower()}"
    return str(error)


def _read_error(reason: Failure) -> str:
    if reason.check(ConnectionLost):
        return "read: connection reset by peer"
    return reason.getErrorMessage()


@lru_cache(maxsize=256)
def peer_address(host: str, port: int) -> Address:
    """Return the address of a peer: an IPv6 socket shows an IPv4 peer as `::ffff:10.0.0.1`."""
    return Address(unmap_host(host), port)
