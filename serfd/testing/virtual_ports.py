"""Ports in a simulated cluster: plugins listen, and tests connect without a network."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec import Struct
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IProtocolFactory
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from serfd.base.address import unix_path
from serfd.base.errors import ConfigError
from serfd.protocol.effects import Address
from serfd.system.net.ports import OpenPort, Received
from serfd.system.net.sockets import split_setting

CLIENT = "127.0.0.1"
"""The default address of clients."""


class VirtualClient:
    """A client of a plugin, connected without a network."""

    def __init__(self, factory: IProtocolFactory, host: str, settle: Callable[[], None]) -> None:
        self._settle = settle
        peer = IPv4Address("TCP", host, 50000)
        self._transport = _Transport(peer, self._lose)
        self._protocol: Any = factory.buildProtocol(peer)
        self._is_lost = self._protocol is None
        if self._protocol is not None:
            self._protocol.makeConnection(self._transport)
            self._settle()

    @property
    def received(self) -> bytes:
        """All bytes that the plugin has sent."""
        return self._transport.io.getvalue()

    @property
    def is_closed(self) -> bool:
        """Whether the plugin has closed the connection, or refused it."""
        return self._is_lost or self._transport.disconnecting

    def send(self, data: bytes) -> None:
        """Send bytes to the plugin, and let its hooks and timers finish."""
        if not self.is_closed:
            self._protocol.dataReceived(data)
            self._settle()

    def close(self) -> None:
        """Disconnect."""
        self._lose(ConnectionDone())
        self._settle()

    def _lose(self, why: Exception) -> None:
        if not self._is_lost:
            self._is_lost = True
            self._protocol.connectionLost(Failure(why))


class _Transport(StringTransport):
    """A transport that can be aborted."""

    def __init__(self, peer: IPv4Address, lost: Callable[[Exception], None]) -> None:
        super().__init__(peerAddress=peer)  # type: ignore[no-untyped-call]
        self._lost = lost

    def abortConnection(self) -> None:
        self._lost(ConnectionLost())

    def setTcpNoDelay(self, enabled: object) -> None:
        """Do nothing: there is no TCP."""

    def setTcpKeepAlive(self, enabled: object) -> None:
        """Do nothing."""


class VirtualOpener(Struct, eq=False):
    """The ports of one simulated node."""

    _factories: dict[str, IProtocolFactory] = {}
    _receivers: dict[str, _VirtualPort] = {}

    def listen(
        self, key: str, where: str, factory: IProtocolFactory, *, mode: int, group: str
    ) -> OpenPort:
        """Let clients connect at `where`. Raises ConfigError or ValueError, as a daemon does."""
        if unix_path(where) is None:
            split_setting(key, where, default_port=0)
        _check_free(key, where, self._factories)
        self._factories[where] = factory
        return _VirtualPort(where, lambda: self._factories.pop(where, None))

    def listen_udp(self, key: str, where: str, received: Received) -> OpenPort:
        """Receive datagrams at `where`."""
        split_setting(key, where, default_port=0)
        _check_free(key, where, self._receivers)
        port = _VirtualPort(where, lambda: self._receivers.pop(where, None), received)
        self._receivers[where] = port
        return port

    def close_unused(self) -> None:
        """Do nothing: a virtual port has no socket."""

    def connect(self, where: str, host: str, settle: Callable[[], None]) -> VirtualClient:
        """Connect to the plugin that listens at `where`. Raises ConnectionRefusedError."""
        return VirtualClient(_listener_at(where, self._factories), host, settle)

    def exchange(
        self, where: str, data: bytes, host: str, settle: Callable[[], None]
    ) -> list[bytes]:
        """Send a datagram; return the answers. Raises ConnectionRefusedError."""
        port = _listener_at(where, self._receivers)
        port.sent.clear()
        port.received(data, Address(host, 50000))
        settle()
        return [answer for answer, to in port.sent if to.host == host]


@dataclass(eq=False, repr=False)
class _VirtualPort:
    """An open port of a simulated node."""

    address: str
    _closed: Callable[[], object]
    received: Received = lambda *_: None

    def __post_init__(self) -> None:
        self.sent: list[tuple[bytes, Address]] = []
        """The datagrams that the plugin has sent, with their destinations."""

    def send(self, data: bytes, to: Address) -> None:
        self.sent.append((data, to))

    def close(self, *, keep: bool = False) -> Deferred[None]:
        self._closed()
        return succeed(None)


def _check_free(key: str, where: str, taken: dict[str, Any]) -> None:
    if where in taken:
        raise ConfigError(f"cannot listen on {where} ({key}): Address already in use")


def _listener_at[T](where: str, open_ports: dict[str, T]) -> T:
    if where not in open_ports:
        others = f"; the open ports are {', '.join(open_ports)}" if open_ports else ""
        raise ConnectionRefusedError(f"no plugin listens on {where}{others}")
    return open_ports[where]
