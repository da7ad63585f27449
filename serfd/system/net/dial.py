"""Connections to other programs, for coroutines: to any address of a name, and with TLS.

Twisted's endpoints and its TLS would load pyOpenSSL, which takes 18 MB; here Python's `ssl` works
in memory.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from typing import Any, TypeAlias
lazy import ssl  # takes 4 MB
lazy from ssl import SSLContext

from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.defer import Deferred, DeferredQueue
from twisted.internet.error import ConnectError
from twisted.internet.protocol import ClientCreator, Protocol, connectionDone
from twisted.python.failure import Failure

from serfd.system.net.reactor import MonotonicReactor
from serfd.system.net.resolve import resolve
from serfd.system.net.socket_stream import SocketStream

ATTEMPT_DELAY = 0.25
"""Seconds after which the next address is tried as well: RFC 8305, 5."""


class Stream(Protocol):
    """A TCP connection. It buffers without a limit, so its owner must read until it closes it."""

    transport: Any

    def __init__(self) -> None:
        self._received: DeferredQueue[bytes] = DeferredQueue()

    def write(self, data: bytes) -> None:
        """Send data."""
        self.transport.write(data)

    async def read(self) -> bytes:
        """Return the next bytes; none at the end of the connection."""
        return await self._received.get()

    def close(self) -> None:
        """Close the connection, even if the server does not read."""
        if self.transport.dataBuffer:
            self.transport.abortConnection()
        else:
            self.transport.loseConnection()

    def dataReceived(self, data: bytes) -> None:
        self._received.put(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._received.put(b"")


PlainStream: TypeAlias = Stream | SocketStream


class TlsStream:
    """TLS over a `PlainStream`. Its methods raise ssl.SSLError, an OSError."""

    def __init__(self, stream: PlainStream, context: "SSLContext", server_name: str) -> None:
        self._stream = stream
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        name = server_name.removesuffix(".")  # no certificate has the final dot
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        self._needs_more = ssl.SSLWantReadError

    async def shake_hands(self) -> None:
        """Negotiate TLS, and check the server's certificate."""
        await self._complete(self._tls.do_handshake)

    def write(self, data: bytes) -> None:
        """Send data."""
        self._tls.write(data)
        self._stream.write(self._outgoing.read())

    async def read(self) -> bytes:
        """Return the next bytes; none at the end of the connection."""
        try:
            return await self._complete(lambda: self._tls.read(65_536))
        except ConnectionResetError:  # many servers close without ending TLS
            return b""

    async def _complete[T](self, step: Callable[[], T]) -> T:
        """Repeat a TLS operation, and exchange bytes with the server, until it succeeds."""
        while True:
            try:
                return step()
            except self._needs_more:
                pass
            finally:
                self._stream.write(self._outgoing.read())
            data = await self._stream.read()
            if not data:
                raise ConnectionResetError("no answer: the connection was closed")
            self._incoming.write(data)


AnyStream: TypeAlias = PlainStream | TlsStream


@asynccontextmanager
async def connected(
    reactor: Any, host: str, port: int, tls: "SSLContext | None", server_name: str = ""
) -> AsyncIterator[AnyStream]:
    """Provide a connection, and close it afterwards. Raises OSError, and what `dial` raises.

    With `tls`, the server's certificate must have `server_name`, by default `host`.
    """
    with closing(await dial(reactor, host, port)) as connection:
        if tls is None:
            yield connection
        else:
            encrypted = TlsStream(connection, tls, server_name or host)
            await encrypted.shake_hands()
            yield encrypted


async def dial(reactor: Any, host: str, port: int) -> PlainStream:
    """Connect to the first address of `host` that accepts, IPv4 first. Cancel to limit the time.

    Raises ValueError if the name has no address. If all addresses fail, it raises Twisted's
    ConnectError for the first: "refused" over IPv4 says more than "no route" over IPv6.
    """
    if isIPAddress(host) or isIPv6Address(host):
        return await _connect(reactor, host, port)
    found = await resolve(reactor, host, default_port=port)
    untried = sorted(dict.fromkeys(address.host for address in found), key=lambda ip: ":" in ip)
    # A queue cannot hold a `Failure`, so an attempt that fails puts its exception there. An outcome
    # of None means that `ATTEMPT_DELAY` has passed without any.
    outcomes: DeferredQueue[PlainStream | Exception | None] = DeferredQueue()
    attempts: list[Deferred[None]] = []
    failures: dict[str, ConnectError] = {}
    preferred = untried[0]

    async def try_address(ip: str) -> None:
        try:
            outcome: PlainStream | Exception = await _connect(reactor, ip, port)
        except ConnectError as error:
            outcome = failures[ip] = error
        except Exception as error:  # noqa: BLE001 - `dial` raises it
            outcome = error
        outcomes.put(outcome)

    try:
        while untried or len(failures) < len(attempts):
            if untried:
                attempts.append(Deferred.fromCoroutine(try_address(untried.pop(0))))
            arrival = outcomes.get()
            if untried:
                _ = arrival.addTimeout(ATTEMPT_DELAY, reactor, lambda *_: None)
            outcome = await arrival
            if outcome is None or isinstance(outcome, ConnectError):
                continue
            if isinstance(outcome, Exception):
                raise outcome
            return outcome
        raise failures[preferred]
    finally:
        for attempt in attempts:
            attempt.cancel()


async def _connect(reactor: Any, ip: str, port: int) -> PlainStream:
    if isinstance(reactor, MonotonicReactor):
        return await SocketStream.connect(reactor, ip, port)
    # An application's reactor, or one on virtual time, decides itself how connections are made.
    stream: Stream = await ClientCreator(reactor, Stream).connectTCP(ip, port, None)
    return stream
