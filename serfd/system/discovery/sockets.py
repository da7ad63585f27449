"""Sockets that send to the multicast groups of mDNS and receive from them."""

import errno
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.interfaces import IReadDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from serfd.system.discovery.messages import PACKET_MAX

PORT = 5353
GROUPS = {socket.AF_INET: "224.0.0.251", socket.AF_INET6: "ff02::fb"}

READ_SIZE = PACKET_MAX + 1
"""Bytes; enough to see that a packet is too long."""
READS_MAX = 32
"""Packets read from one socket in one iteration of the reactor."""

_IP_MULTICAST_ALL = 49
"""ip(7); Python has no name for it."""

Option = tuple[int, int, bytes]
"""Arguments of `setsockopt`."""


@implementer(IReadDescriptor)
@dataclass(eq=False, repr=False)
class MulticastSocket:
    """Reads datagrams. Twisted's own port loses the scope of link-local IPv6 addresses."""

    _reactor: Any
    socket: socket.socket
    index: int
    """The index of the network interface; 0 if the system chooses it."""
    _received: Callable[[MulticastSocket, bytes, Any], None]
    """Is called with this object, the packet, and the sender's address."""

    def __post_init__(self) -> None:
        self.socket.settimeout(0)
        self.is_closed = False
        self._reactor.addReader(self)

    def fileno(self) -> int:
        return self.socket.fileno()

    def logPrefix(self) -> str:
        return "mDNS"

    def doRead(self) -> None:
        for _ in range(READS_MAX):
            if self.is_closed:
                return
            try:
                data, source = self.socket.recvfrom(READ_SIZE)
            except OSError:
                return  # nothing more to read, or an error about an earlier packet
            self._received(self, data, source)

    def connectionLost(self, reason: Failure) -> None:
        """Reading has failed in an unexpected way, so Twisted drops the socket."""
        self.close()

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._reactor.removeReader(self)
            self.socket.close()


def open_listener(family: socket.AddressFamily, index: int) -> socket.socket:
    """Open a socket that shares the group's port with other programs. Raises OSError.

    It receives nothing before it joins the group: see `group_membership`.
    """
    listener = socket.socket(family, socket.SOCK_DGRAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        # Bound to the group, so that it takes no packet that was sent to another program only.
        if family == socket.AF_INET:
            # Nor packets from interfaces on which this socket has not joined the group.
            listener.setsockopt(socket.IPPROTO_IP, _IP_MULTICAST_ALL, 0)
            listener.bind((GROUPS[family], PORT))
        else:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            # A socket can be bound to a link-local group only together with an interface.
            host = GROUPS[family] if index else "::"
            listener.bind((host, PORT, 0, index))
    except OSError:
        listener.close()
        raise
    return listener


def group_membership(family: socket.AddressFamily, index: int) -> Option:
    """The option with which a socket joins the group on an interface."""
    group = socket.inet_pton(family, GROUPS[family])
    if family == socket.AF_INET:
        request = struct.pack("@4s4si", group, bytes(4), index)
        return socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request
    request = struct.pack("@16sI", group, index)
    return socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request


def system_chooses_another(family: socket.AddressFamily, index: int) -> bool:
    """Whether the system's own choice for the group is an interface other than this one."""
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.setsockopt(*group_membership(family, 0))
            try:
                probe.setsockopt(*group_membership(family, index))
            except OSError as error:
                return error.errno != errno.EADDRINUSE  # it has joined there already
    except OSError:
        return False  # there is no route for the group
    return True


def outgoing_interface(family: socket.AddressFamily, index: int) -> Option:
    """The option with which a socket sends to groups on an interface."""
    if family == socket.AF_INET:
        request = struct.pack("@4s4si", bytes(4), bytes(4), index)
        return socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request
    return socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, struct.pack("@i", index)
