"""`SocketStream`: a short TCP connection on the daemon's reactor, without Twisted's transport.

A health check connects, perhaps sends a request, reads the answer and closes. Twisted's client
spreads that over several iterations of the reactor, which cost more than the connection itself:
an HTTP check would take 35 % more CPU time.
"""

import errno
import os
import socket
import struct
from contextlib import suppress
from typing import Any, Self

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectBindError, getConnectError

RECEIVE_SIZE = 65_536
"""The most bytes that one `read` returns."""

_UNDER_WAY = (errno.EINPROGRESS, errno.EALREADY)
_LINGER_DISCARDS_UNSENT = struct.pack("ii", 1, 0)


class SocketStream:
    """A connection with `write`, `read` and `close`; its owner keeps reading until it closes it."""

    def __init__(self, reactor: Any, opened: socket.socket) -> None:
        self._reactor = reactor
        self._socket = opened
        self._unsent = bytearray()
        self._connecting_to: Any = None
        """The server's address, while the connection is being made."""
        self._waiting: Deferred[Any] | None = None
        """Gets the error number of connecting, or the bytes that were read."""

    @classmethod
    async def connect(cls, reactor: Any, ip: str, port: int) -> Self:
        """Return a connection. Cancel to limit the time. Raises Twisted's ConnectError."""
        family = socket.AF_INET
        address = (ip, port)
        try:
            if ":" in ip:  # which may have a zone
                found: Any = socket.getaddrinfo(ip, port, flags=socket.AI_NUMERICHOST)
                family, _, _, _, address = found[0]
            stream = cls(reactor, socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
        except OSError as error:
            raise ConnectBindError(*error.args) from None
        try:
            await stream._connect(address)
        except BaseException:
            stream.close()
            raise
        return stream

    def write(self, data: bytes) -> None:
        """Send data."""
        self._unsent += data
        self._send()
        if self._unsent:
            self._reactor.addWriter(self)

    async def read(self) -> bytes:
        """Return the next bytes; none at the end of the connection."""
        # Always through the reactor, so that a server that never stops sending cannot block it.
        self._reactor.addReader(self)
        self._waiting = Deferred()
        data: bytes = await self._waiting
        return data

    def close(self) -> None:
        """Close the connection, even if the server does not read."""
        self._waiting = None
        self._reactor.removeReader(self)
        self._reactor.removeWriter(self)
        with suppress(OSError):
            if self._unsent:
                self._socket.setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_DISCARDS_UNSENT
                )
            else:  # A server that has sent a greeting would otherwise see only a reset.
                self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    # For the reactor.

    def fileno(self) -> int:
        return self._socket.fileno()

    def logPrefix(self) -> str:
        return "SocketStream"

    def doRead(self) -> None:
        try:
            data = self._socket.recv(RECEIVE_SIZE)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        self._resume(data)

    def doWrite(self) -> None:
        if self._connecting_to is None:
            self._send()
            if not self._unsent:
                self._reactor.removeWriter(self)
        elif (code := self._socket.connect_ex(self._connecting_to)) not in _UNDER_WAY:
            self._reactor.removeWriter(self)
            self._resume(code)

    def connectionLost(self, reason: object) -> None:
        if self._connecting_to is None:
            self._resume(b"")
        else:
            self._resume(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) or errno.EPIPE)

    # Steps.

    async def _connect(self, address: Any) -> None:
        code = self._socket.connect_ex(address)
        if code in _UNDER_WAY:  # A server on this machine has accepted or refused by now.
            code = self._socket.connect_ex(address)
        if code in _UNDER_WAY:
            self._connecting_to = address
            self._waiting = Deferred()
            self._reactor.addWriter(self)
            code = await self._waiting
            self._connecting_to = None
        if code not in (0, errno.EISCONN):
            raise getConnectError((code, os.strerror(code)))

    def _send(self) -> None:
        try:
            if self._unsent:
                del self._unsent[: self._socket.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError:  # The server has closed, but `read` may still get its answer.
            self._unsent.clear()

    def _resume(self, result: object) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.callback(result)
