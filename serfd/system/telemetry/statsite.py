"""Sends metrics to a statsite server over TCP."""

from collections.abc import Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import ClientFactory, Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from serfd.base.limits import Backoff
from serfd.base.metrics import Metrics
from serfd.config.settings import METRICS_PORT
from serfd.system.net.resolve import resolve
from serfd.system.net.timer import Timer
from serfd.system.telemetry.sinks import RETRY_MAX, LineBuffer, OutageLog, Reactor

RETRY: Final = Backoff(first=1.0, longest=RETRY_MAX)
"""Seconds from a failure to the next attempt."""
CONNECT_TIME_MAX: Final = 10.0
"""Seconds that opening a connection may take."""


@implementer(IPushProducer)
class Statsite:
    """A statsite server. If the connection is lost, it is opened again until `stop`.

    Twisted's ClientService would do that too, but it imports Twisted's endpoints, and these import
    pyOpenSSL where that is installed: 19 MB.

    As the producer of its connection, a Statsite writes only while the transport has room.
    """

    def __init__(self, address: str, metrics: Metrics, reactor: Reactor) -> None:
        """`address`: host and port."""
        self._address = address
        self._reactor = reactor
        self._waiting = LineBuffer(metrics, "agent.statsite.dropped")
        self._outage = OutageLog(f"statsite at {address}")
        # While none of these three is set, `send` makes the first attempt.
        self._connection: _Connection | None = None
        self._connecting: Deferred[None] | None = None
        self._next_attempt = Timer(reactor, self._attempt)
        self._connector: Any = None
        self._failures = 0
        """Attempts that failed since the last connection."""
        self._is_full = False
        self._stopped: Deferred[None] | None = None

    def send(self, lines: Sequence[bytes]) -> None:
        """Write the lines as soon as there is a connection with room for them."""
        self._waiting.add(lines)
        if not (self._connection or self._connecting or self._next_attempt.is_set or self._stopped):
            self._attempt()
        self._write_waiting()

    def stop(self) -> "Deferred[None]":
        """Close the connection. Fires when what was written is sent, or the connection is lost."""
        self._stopped = Deferred()
        self._next_attempt.cancel()
        if self._connection is not None:
            self._connection.close()
        else:
            if self._connector is not None:
                self._connector.disconnect()
            self._stopped.callback(None)
        return self._stopped

    # Called by the connection.

    def connected(self, connection: "_Connection") -> None:
        """The connection is open."""
        self._connection = connection
        self._connecting = None
        self._failures = 0
        self._is_full = False
        self._outage.succeeded()
        self._write_waiting()

    def disconnected(self, why: str) -> None:
        """The connection was lost or could not be opened."""
        self._connection = self._connector = self._connecting = None
        if self._stopped is not None:
            if not self._stopped.called:
                self._stopped.callback(None)
            return
        self._outage.failed(why)
        self._failures += 1
        self._next_attempt.set(RETRY.pause(self._failures))

    def pauseProducing(self) -> None:
        """The transport's buffer is full."""
        self._is_full = True

    def resumeProducing(self) -> None:
        """The transport's buffer is empty again."""
        self._is_full = False
        self._write_waiting()

    def stopProducing(self) -> None:
        """The transport is closed; `disconnected` follows."""

    # Steps.

    def _attempt(self) -> None:
        self._connecting = Deferred.fromCoroutine(self._connect()).addErrback(self._not_found)

    async def _connect(self) -> None:
        found = await resolve(self._reactor, self._address, default_port=METRICS_PORT)
        if self._stopped is None:
            # Each failure makes the next attempt go to the next address.
            to = found[self._failures % len(found)]
            self._connector = self._reactor.connectTCP(
                to.host, to.port, _ConnectionFactory(self), timeout=CONNECT_TIME_MAX
            )

    def _not_found(self, failure: Failure) -> None:
        failure.trap(ValueError)
        self.disconnected(failure.getErrorMessage())

    def _write_waiting(self) -> None:
        if self._connection is not None and not self._is_full:
            self._connection.write(b"".join(self._waiting.take()))


class _Connection(Protocol):
    """One connection to statsite, which never sends anything."""

    transport: Any  # ITCPTransport and IConsumer

    def __init__(self, owner: Statsite) -> None:
        self._owner = owner

    def connectionMade(self) -> None:
        self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self._owner, streaming=True)
        self._owner.connected(self)

    def write(self, data: bytes) -> None:
        if data:
            self.transport.write(data)

    def close(self) -> None:
        """Close the connection after everything written has been sent."""
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._owner.disconnected(reason.getErrorMessage())


class _ConnectionFactory(ClientFactory):
    """Opens one connection."""

    noisy = False

    def __init__(self, owner: Statsite) -> None:
        self._owner = owner

    def buildProtocol(self, addr: object) -> _Connection:
        return _Connection(self._owner)

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self._owner.disconnected(reason.getErrorMessage())
