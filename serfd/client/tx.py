"""The client for Twisted: commands return Deferreds, and streams are for `async for`."""

import socket
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from twisted.internet import defer, error
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import HostnameEndpoint, UNIXClientEndpoint
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python import runtime
from twisted.python.failure import Failure

from . import commands, values
from .commands import Request, method
from .dial import (
    RPC_ADDR,
    UNIX_PREFIX,
    keep_alive,
    lookup_failure,
    socket_path,
    split_address,
    tcp_failure,
    unix_failure,
)
from .errors import SerfError
from .link import Link
from .loop_client import LoopClient
from .monotonic_timers import MonotonicClock
from .sessions import documented
from .streams import Answers, Events, LogLines
from .tls import TlsLayer, tls_context, tls_failure
from .tls_files import TlsFiles
from .views import View

__all__ = ["Answers", "Client", "Events", "LogLines", "View", "connect"]


def connect(
    reactor: Any,
    address: str = RPC_ADDR,
    *,
    auth: str = "",
    tls: TlsFiles | None = None,
    timeout: float | None = 30.0,
) -> Client:
    """Return a client of an agent, serfd or Serf. `async with` or the first command connects it.

    Args:
        reactor: Twisted's.
        address: `host`, `host:port`, `[v6]:port` or `unix:path`; the port defaults to 7373.
        auth: the agent's rpc_auth; empty if it has none.
        tls: use TLS with these files; ignored for a unix socket.
        timeout: seconds that the agent may take for each answer, in addition to the time that a
            join or a query itself may take. None: wait forever.
    """
    return Client(_Driver(reactor), address, auth, tls, timeout)


@documented
class Client(LoopClient):
    """A connection to an agent, opened again after it was lost; see `connect`.

    Each command fails with RpcError if the agent refuses it (`serfd.client.refusals`), with
    ConnectionClosed or NoAnswer if no answer came, and with CannotConnect. The agent handles
    commands one after the other: use a second client beside a command that takes long, such as a
    join.
    """

    def _ask_deferred[Result](self, request: Request[Any, Result]) -> Deferred[Result]:
        return Deferred.fromCoroutine(self.ask(request))

    join = method(commands.join, _ask_deferred)
    members = method(commands.members, _ask_deferred)
    leave = method(commands.leave, _ask_deferred)
    force_leave = method(commands.force_leave, _ask_deferred)
    tags = method(commands.tags, _ask_deferred)
    plugins = method(commands.plugins, _ask_deferred)
    services = method(commands.services, _ask_deferred)
    register = method(commands.register, _ask_deferred)
    deregister = method(commands.deregister, _ask_deferred)
    report = method(commands.report, _ask_deferred)
    maintenance = method(commands.maintenance, _ask_deferred)
    drain = method(commands.drain, _ask_deferred)
    undrain = method(commands.undrain, _ask_deferred)
    resources = method(commands.resources, _ask_deferred)
    move_resource = method(commands.move_resource, _ask_deferred)
    stats = method(commands.stats, _ask_deferred)
    event = method(commands.event, _ask_deferred)
    install_key = method(commands.install_key, _ask_deferred)
    use_key = method(commands.use_key, _ask_deferred)
    remove_key = method(commands.remove_key, _ask_deferred)
    list_keys = method(commands.list_keys, _ask_deferred)
    coordinate = method(commands.coordinate, _ask_deferred)

    def close(self) -> Deferred[None]:
        """End all streams and views, and close the connection for good."""
        return Deferred.fromCoroutine(self.shut_down())

    def respond(self, query: values.Query, payload: bytes | None = None) -> Deferred[None]:
        """Answer a query that a stream of this client has yielded.

        Fails with QueryClosed, AlreadyAnswered, TooLong.
        """
        return Deferred.fromCoroutine(self.answer(query, payload))


class _Driver:
    """The `LoopDriver` for Twisted: how the client waits, keeps time limits and connects."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        follows_wall_clock = reactor.seconds is runtime.seconds
        self._clock: Any = MonotonicClock(reactor) if follows_wall_clock else reactor
        self.now = self._clock.seconds
        self.soon = reactor.callFromThread

    def lock(self) -> Any:
        return defer.DeferredLock()

    def waiter(self) -> tuple[Awaitable[None], Callable[[], None]]:
        deferred: Deferred[None] = Deferred()

        def wake() -> None:
            if not deferred.called:
                deferred.callback(None)

        return deferred, wake

    async def sleep(self, seconds: float) -> None:
        await deferLater(self._clock, seconds)

    async def within[T](self, seconds: float | None, work: Coroutine[Any, Any, T]) -> T:
        if seconds is None:
            return await work
        try:
            return await Deferred.fromCoroutine(work).addTimeout(seconds, self._clock)
        except defer.TimeoutError:
            raise TimeoutError from None

    async def open(self, link: Link) -> None:
        address = link.address
        factory = Factory.forProtocol(lambda: _Receiver(link))
        if address.startswith(UNIX_PREFIX):
            path = socket_path(address)
            try:
                await UNIXClientEndpoint(self._reactor, path).connect(factory)
            except error.ConnectError as failure:
                raise unix_failure(path, _os_error(failure)) from None
            except OSError as failure:  # no file descriptor is free
                raise unix_failure(path, failure) from None
            return
        host, port = split_address(address)
        try:
            number = int(port) if port.isdigit() else socket.getservbyname(port)
        except OSError:
            unknown = socket.gaierror(socket.EAI_SERVICE, "")
            raise lookup_failure(host, port, unknown) from None
        if link.tls is not None:
            receiver = _TlsReceiver(link, host, link.tls)
            factory = Factory.forProtocol(lambda: receiver)
        try:
            await HostnameEndpoint(self._reactor, host, number).connect(factory)
        except error.DNSLookupError as failure:
            raise lookup_failure(host, port, failure) from None
        except error.ConnectError as failure:
            raise tcp_failure((host, port), _os_error(failure)) from None

    def start(self, work: Coroutine[Any, Any, None]) -> Callable[[], Awaitable[None]]:
        running = Deferred.fromCoroutine(work)

        async def stop() -> None:
            running.cancel()
            try:
                await running
            except defer.CancelledError:
                return

        return stop


def _os_error(failure: error.ConnectError) -> OSError:
    """Return the system's error; its number is missing after a timeout."""
    return OSError(failure.osError, "") if isinstance(failure.osError, int) else TimeoutError()


class _Receiver(Protocol):
    """Passes on to a link what Twisted reports."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def connectionMade(self) -> None:
        transport: Any = self.transport
        if not self._link.address.startswith(UNIX_PREFIX):
            keep_alive(transport.getHandle())
        self._link.connected(
            write=self._write,
            close=transport.loseConnection,
            abort=transport.abortConnection,
        )

    def dataReceived(self, data: bytes) -> None:
        self._link.received(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._link.lost(None)

    def _write(self, data: bytes) -> None:
        transport: Any = self.transport
        transport.write(data)


class _TlsReceiver(_Receiver):
    """A `_Receiver` over TLS. Raises CannotConnect if one of the files is invalid.

    It uses Python's `ssl`, so that it accepts the same certificates as the other clients.
    """

    def __init__(self, link: Link, host: str, files: TlsFiles) -> None:
        super().__init__(link)
        self._tls = TlsLayer(tls_context(files), host, super()._write)
        self._explain = partial(tls_failure, address=link.address, files=files)
        self._failure: SerfError | None = None

    def connectionMade(self) -> None:
        self.dataReceived(b"")  # the first call begins the TLS handshake
        super().connectionMade()

    def dataReceived(self, data: bytes) -> None:
        try:
            plain = self._tls.received(data)
        except OSError as failure:
            self._failure = self._explain(failure)
            transport: Any = self.transport
            transport.loseConnection()
            return
        if plain:
            super().dataReceived(plain)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._failure is None and not self._tls.is_established:
            self._failure = self._explain(ConnectionResetError())
        self._link.lost(self._failure)

    def _write(self, data: bytes) -> None:
        if self._failure is None:
            self._tls.write(data)
