"""`PortOpener`: opens the ports at which plugins listen.

A reload stops a plugin before its replacement starts. In between, the socket stays open, so that
clients wait for a moment instead of being refused.
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, TypeAlias

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IProtocolFactory
from twisted.internet.protocol import DatagramProtocol

from serfd.base.address import UNIX_PREFIX, map_host, unix_path
from serfd.protocol.effects import Address
from serfd.system.net.sockets import (
    ANYWHERE,
    bind_ip,
    bind_unix,
    remove_socket,
    resolve_address,
)
from serfd.system.net.transport import UdpPort, peer_address
from serfd.system.net.unix_port import UnixPort

Received: TypeAlias = Callable[[bytes, Address], object]

_PKTINFO_SPACE = socket.CMSG_SPACE(20)


class OpenPort(Protocol):
    """A port that is open."""

    address: str
    """`127.0.0.1:7380`, `[::1]:7380` or `unix:/run/serfd/http.sock`."""

    def send(self, data: bytes, to: Address) -> None:
        """Send a datagram from a UDP port. If the system refuses it, it is lost.

        If `to` is the source of a received datagram, it leaves from the address that was asked.
        """

    def close(self, *, keep: bool = False) -> Deferred[None]:
        """Close the port. Fires when it is closed.

        With `keep`, the socket stays open for the next port at the same place, until
        `close_unused`.
        """


class Opener(Protocol):
    """Opens ports: `PortOpener`, or its substitute in a simulated cluster."""

    def listen(
        self, key: str, where: str, factory: IProtocolFactory, *, mode: int, group: str
    ) -> OpenPort:
        """Accept connections. Raises ConfigError, which names the setting `key`."""

    def listen_udp(self, key: str, where: str, received: Received) -> OpenPort:
        """Receive datagrams. Raises ConfigError, which names the setting `key`."""

    def close_unused(self) -> None:
        """Close the sockets that closed ports have kept and no other port has taken over."""


class BoundPlace(NamedTuple):
    """The place to which a socket is bound."""

    kind: socket.SocketKind
    host: str
    """An IP address, or the path of a unix socket."""
    port: int = 0
    mode: int = 0
    """The mode of a unix socket's file, and its group."""
    group: str = ""
    is_unix: bool = False

    def excludes(self, other: BoundPlace) -> bool:
        """Whether no socket can be bound to `other` because of one that is bound to this."""
        # Two sockets with one port count as conflicting on any hosts. Without a port, as for unix
        # sockets, the host or path decides.
        is_same_port = self.port == other.port and (bool(self.port) or self.host == other.host)
        return self.kind == other.kind and is_same_port


class Bound:
    """A bound socket, which can outlive the Twisted ports that serve duplicates of it."""

    def __init__(self, bound: socket.socket, closed: Callable[[], None] = lambda: None) -> None:
        self.socket = bound
        # In a plugin's own process, `closed` gives a lent socket back to the daemon.
        self._closed = closed
        name = bound.getsockname()
        self.path = name if isinstance(name, str) else ""
        self.address = UNIX_PREFIX + name if self.path else str(Address(*name[:2]))
        self._file = os.lstat(name) if self.path else None

    def close(self) -> None:
        """Close the socket, and remove its file if it has one."""
        if self._file is not None:
            remove_socket(self.path, self._file)
        self.socket.close()
        self._closed()


class PortOpener:
    """Opens ports with Twisted's reactor, and keeps the sockets of closed ones for a while."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._kept_sockets: dict[BoundPlace, Bound] = {}

    def listen(
        self, key: str, where: str, factory: IProtocolFactory, *, mode: int, group: str
    ) -> OpenPort:
        """Accept connections at `HOST:PORT` or `unix:PATH`. Raises ConfigError."""
        path = unix_path(where)
        if path is not None:
            place = BoundPlace(socket.SOCK_STREAM, path, mode=mode, group=group, is_unix=True)
            bound = self.take(key, place)
            served = UnixPort(bound.socket.dup(), factory, self._reactor, keeps_file=True)
            served.startListening()
        else:
            place = BoundPlace(socket.SOCK_STREAM, *resolve_address(key, where, default_port=0))
            bound = self.take(key, place)
            own = bound.socket
            served = self._reactor.adoptStreamPort(own.fileno(), own.family, factory)
        return _Port(self._kept_sockets, place, bound, served)

    def listen_udp(self, key: str, where: str, received: Received) -> OpenPort:
        """Receive datagrams at `HOST:PORT`. Raises ConfigError."""
        place = BoundPlace(socket.SOCK_DGRAM, *resolve_address(key, where, default_port=0))
        bound = self.take(key, place)
        own = bound.socket.dup()
        if place.host in (ANYWHERE, "::"):
            own = _WildcardSocket(own)
        served = UdpPort(own, _Datagrams(received, own), self._reactor)
        return _Port(self._kept_sockets, place, bound, served)

    def close_unused(self) -> None:
        """Close the sockets that closed ports have kept and no other port has taken over."""
        while self._kept_sockets:
            self._kept_sockets.popitem()[1].close()

    def keep(self, place: BoundPlace, bound: Bound) -> None:
        """Keep a socket for the next port at its place."""
        # `ChildCaller` uses this and `take` for sockets that it lends to a plugin's own process.
        self._kept_sockets[place] = bound

    def take(self, key: str, place: BoundPlace) -> Bound:
        """Return the unused socket at a place, or a new one; close one that is in the way."""
        found = self._kept_sockets.pop(place, None)
        for other in list(self._kept_sockets):
            if other.excludes(place):
                self._kept_sockets.pop(other).close()
        return found or self._bind(key, place)

    def _bind(self, key: str, place: BoundPlace) -> Bound:
        kind, host, port, mode, group, is_unix = place
        if is_unix:
            return Bound(bind_unix(host, mode=mode, group=group, key=key, group_key=key))
        return Bound(bind_ip(key, host, port, kind))


@dataclass(eq=False, repr=False)
class _Port:
    """An open port."""

    _kept_sockets: dict[BoundPlace, Bound]
    """Gets the socket if the port keeps it."""
    _place: BoundPlace
    _bound: Bound
    _served: Any
    """Twisted's port."""

    def __post_init__(self) -> None:
        self.address = self._bound.address
        self._is_ipv6 = self._bound.socket.family == socket.AF_INET6

    def send(self, data: bytes, to: Address) -> None:
        host = map_host(to.host) if self._is_ipv6 else to.host
        if isinstance(to, _Source):
            with suppress(OSError):  # a broadcast address was asked, or one that is gone
                self._bound.socket.sendmsg([data], [to.asked], 0, (host, to.port))
                return
        with suppress(OSError):  # as if the network had lost it
            self._bound.socket.sendto(data, (host, to.port))

    def close(self, *, keep: bool = False) -> Deferred[None]:
        served, self._served = self._served, None
        if served is None:
            return succeed(None)
        if keep:
            self._kept_sockets[self._place] = self._bound
        else:
            self._bound.close()
        return maybeDeferred(served.stopListening).addCallback(lambda _: None)


class _Source(Address):
    """The sender of a datagram, which also knows the local address that it has sent to.

    An answer must leave from that address, or the sender would drop it.
    """

    asked: tuple[int, int, bytes]
    """The control message that sends from that address."""


class _WildcardSocket(socket.socket):
    """A socket on all addresses, which notes the one that the last datagram was sent to."""

    asked: tuple[int, int, bytes] | None = None

    def __init__(self, bound: socket.socket) -> None:
        super().__init__(fileno=bound.detach())
        self.settimeout(0)
        if self.family == socket.AF_INET6:
            self.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        else:
            self.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)

    def recvfrom(self, size: int, flags: int = 0, /) -> tuple[bytes, Any]:
        data, controls, _, source = self.recvmsg(size, _PKTINFO_SPACE, flags)
        self.asked = None
        for level, kind, info in controls:
            # Zero the interface's index, so that routing chooses the interface for the answer. It
            # is the first 4 bytes of `in_pktinfo` and the last 4 of `in6_pktinfo`: ip(7), ipv6(7).
            # It stays if an IPv6 address is link-local; the source then has a scope id, `[3]`.
            if level == socket.IPPROTO_IP:
                info = bytes(4) + info[4:]
            elif not (source[3] or info.startswith(b"\xfe\x80")):
                info = info[:16] + bytes(4)
            self.asked = level, kind, info
        return data, source


class _Datagrams(DatagramProtocol):
    def __init__(self, received: Received, own: socket.socket) -> None:
        self._received = received
        self._wildcard = own if isinstance(own, _WildcardSocket) else None

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        source = peer_address(addr[0], addr[1])
        if self._wildcard is not None and self._wildcard.asked is not None:
            source = _Source(*source)
            source.asked = self._wildcard.asked
        self._received(datagram, source)
