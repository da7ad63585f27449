"""Sends metrics to a statsite server over TCP."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.error import ConnectError
from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import ClientCreator, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from zope.interface import implementer

from serfd.base.limits import Backoff
from serfd.base.metrics import Metrics
from serfd.config.settings import METRICS_PORT
from serfd.system.net.resolve import resolve
from serfd.system.telemetry.sinks import RETRY_MAX, LineBuffer, OutageLog, Reactor

RETRY: Final = Backoff(first=1.0, longest=RETRY_MAX)
"""Seconds from a failure to the next attempt."""
CONNECT_TIME_MAX: Final = 10.0
"""Seconds that opening a connection may take."""


class Statsite:
    """A statsite server. If the connection is lost, it is opened again until `stop`.

    Twisted's ClientService would do that too, but it imports Twisted's endpoints, and these import
    pyOpenSSL where that is installed: 19 MB.
    """

    def __init__(self, address: str, metrics: Metrics, reactor: Reactor) -> None:
        """`address`: host and port."""
        self._address = address
        self._reactor = reactor
        self._waiting = LineBuffer(metrics, "agent.statsite.dropped")
        self._outage = OutageLog(f"statsite at {address}")
        self._connection: _Connection | None = None
        self._running: Deferred[None] | None = None
        """Keeps the connection open, from the first `send` on."""
        self._is_stopped = False

    def send(self, lines: Sequence[bytes]) -> None:
        """Write the lines as soon as there is a connection with room for them."""
        self._waiting.add(lines)
        if self._connection is not None:
            self._connection.write_waiting()
        elif self._running is None and not self._is_stopped:
            self._running = Deferred.fromCoroutine(self._keep_connected())

    def stop(self) -> Deferred[None]:
        """Close the connection. Fires when what was written is sent, or the connection is lost."""
        self._is_stopped = True
        if self._running is None:
            return succeed(None)
        if self._connection is None:
            self._running.cancel()
        else:
            self._connection.close()
        return self._running

    async def _keep_connected(self) -> None:
        failures = 0
        with suppress(CancelledError):
            while True:
                try:
                    connection = await self._connect(failures)
                except (ValueError, ConnectError) as error:
                    why = str(error)
                else:
                    failures = 0
                    self._outage.succeeded()
                    self._connection = connection
                    connection.write_waiting()
                    why = await connection.lost
                    self._connection = None
                if self._is_stopped:
                    return
                self._outage.failed(why)
                failures += 1
                await deferLater(self._reactor, RETRY.pause(failures))

    async def _connect(self, failures: int) -> _Connection:
        found = await resolve(self._reactor, self._address, default_port=METRICS_PORT)
        to = found[failures % len(found)]  # after each failure, the next address
        creator = ClientCreator(self._reactor, _Connection, self._waiting)
        connection: _Connection = await creator.connectTCP(*to, CONNECT_TIME_MAX)
        return connection


@implementer(IPushProducer)
class _Connection(Protocol):
    """One connection to statsite. As its transport's producer, it writes while there is room."""

    transport: Any  # ITCPTransport and IConsumer

    def __init__(self, waiting: LineBuffer) -> None:
        self._waiting = waiting
        self._is_full = False
        self.lost: Deferred[str] = Deferred()
        """Fires with the reason."""

    def write_waiting(self) -> None:
        if not self._is_full:
            self.transport.write(b"".join(self._waiting.take()))

    def close(self) -> None:
        """Close the connection after everything written has been sent."""
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def connectionMade(self) -> None:
        self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, streaming=True)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost.callback(reason.getErrorMessage())

    def pauseProducing(self) -> None:
        self._is_full = True

    def resumeProducing(self) -> None:
        self._is_full = False
        self.write_waiting()

    def stopProducing(self) -> None:
        """Do nothing: `connectionLost` follows."""
