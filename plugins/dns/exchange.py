"""`Exchange`: one question to one recursor, over UDP or else TCP.

Against forgeries, each question leaves from a random port with a random ID. Only a well-formed
reply counts that has the recursor's address, that ID and that question. A truncated reply is
fetched again over TCP.
"""

import secrets
from collections.abc import Callable
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IConnector
from twisted.internet.protocol import ClientFactory, DatagramProtocol, Protocol
from twisted.python.failure import Failure

from serfd.hooks import Address

from .replies import Question, Reply, read_reply


class Exchange(DatagramProtocol):
    """Asks through a socket of its own, so that a forger must guess its port besides the ID.

    The system chooses the port at random. The socket is connected, so it gets datagrams only from
    the recursor's address and port. RFC 5452.
    """

    noisy = False
    transport: Any

    def __init__(
        self,
        reactor: Any,
        recursor: Address,
        question: Question,
        ended: Callable[[Address, Reply | str], None],
    ) -> None:
        """`ended` gets the complete reply, or why there will be none; not after `close`."""
        self._reactor = reactor
        self._recursor = recursor
        self._question = question
        self._ended = ended
        self._id = secrets.randbits(16)
        self._is_closed = False
        self._udp: Any = None
        self._tcp: IConnector | None = None

    def ask(self) -> None:
        """Send the question; again if it was sent before, unless TCP has taken over."""
        if self._is_closed or self._tcp is not None:
            return
        try:
            if self._udp is None:
                anywhere = "::" if ":" in self._recursor.host else ""
                self._udp = self._reactor.listenUDP(0, self, interface=anywhere)
                self._udp.connect(*self._recursor)
            self._udp.write(self._question.encode(self._id))
        except CannotListenError as error:
            self.end(f"no socket: {error.socketError}")
        except OSError as error:
            self.end(str(error.strerror).lower())

    def close(self) -> None:
        """Close the sockets."""
        self._is_closed = True
        self._close_udp()
        tcp, self._tcp = self._tcp, None
        if tcp is not None:
            tcp.disconnect()

    def end(self, result: Reply | str) -> None:
        """Close the sockets, and report the result unless one has been reported."""
        if not self._is_closed:
            self.close()
            self._ended(self._recursor, result)

    def datagramReceived(self, datagram: bytes, addr: object) -> None:
        """Ignore all but the reply: a forged datagram must not end the wait for the real one."""
        reply = self._read(datagram) if self._udp is not None else None
        if reply is None:
            return
        if not reply.is_truncated or reply.is_error:
            self.end(reply)
            return
        self._close_udp()
        stream = _Stream(self._question.encode(self._id), self._stream_ended)
        self._tcp = self._reactor.connectTCP(*self._recursor, stream)

    def connectionRefused(self) -> None:
        """Report that nothing listens at the recursor's address."""
        self.end("connection refused")

    def stopProtocol(self) -> None:
        """With epoll, the reactor closes a socket that has an error instead of reporting that."""
        if self._udp is not None:
            self._udp = None
            self.connectionRefused()

    def _read(self, message: bytes) -> Reply | None:
        return read_reply(message, self._id, self._question)

    def _stream_ended(self, message: bytes) -> None:
        reply = self._read(message)
        self.end("no valid reply over TCP" if reply is None or reply.is_truncated else reply)

    def _close_udp(self) -> None:
        udp, self._udp = self._udp, None
        if udp is not None:
            udp.stopListening()


class _Stream(Protocol, ClientFactory):
    """One connection, and its factory: sends a query, and reads one message."""

    noisy = False
    transport: Any

    def __init__(self, query: bytes, ended: Callable[[bytes], None]) -> None:
        """`ended` gets the message, and nothing when the connection has failed or ended."""
        self._query = query
        self._ended = ended
        self._unread = bytearray()

    def buildProtocol(self, addr: IAddress | None) -> _Stream:
        return self

    def connectionMade(self) -> None:
        self.transport.write(len(self._query).to_bytes(2, "big") + self._query)

    def dataReceived(self, data: bytes) -> None:
        self._unread += data
        end = 2 + int.from_bytes(self._unread[:2], "big")
        if len(self._unread) >= end:
            self._ended(bytes(self._unread[2:end]))

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        self._ended(b"")

    def clientConnectionLost(self, connector: IConnector, reason: Failure) -> None:
        self._ended(b"")
