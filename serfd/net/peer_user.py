"""Asks the kernel which user of this host is at the other end of a connection."""

import socket
import struct

from serfd.address import unmap_host
from serfd.net.netlink import netlink_request

_CREDENTIALS = struct.Struct("=iII")
"""struct ucred: process, user and group."""

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_ENDS = struct.Struct("!HH16s16s")
"""The beginning of struct inet_diag_sockid: both ports, then both addresses."""
_REQUEST = struct.Struct(f"=BBxxI{_ENDS.size}sIQ")
"""struct inet_diag_req_v2: family, protocol, states, ends, interface and cookie."""
_ANSWER = struct.Struct("=xB62xII")
"""Of struct inet_diag_msg: state, user and inode."""
_ALL_STATES = 2**32 - 1
_NO_COOKIE = 2**64 - 1
_TCP_LISTEN = 10
_PROBE_TIMEOUT = 2.0
"""Seconds to wait for a connection over loopback, which a firewall may drop."""


def peer_process(connection: socket.socket) -> tuple[int, int]:
    """Return the ids of the process that has connected to a unix socket, and of its user."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    process, user, _ = _CREDENTIALS.unpack(credentials)
    return process, user


def peer_user(connection: socket.socket) -> int | None:
    """Return the id of the user who owns the other end of a unix or TCP connection.

    It is None if that end is on another host or in another network namespace, if its program has
    closed it, or if the kernel does not offer sock_diag(7).
    """
    try:
        if connection.family == socket.AF_UNIX:
            return peer_process(connection)[1]
        user = _tcp_owner(connection.getpeername(), connection.getsockname())
        # After a reset, the answer could be about a later connection from the same port.
        connection.getpeername()
    except OSError:
        return None
    return user


def reports_tcp_users() -> bool:
    """Whether `peer_user` works for TCP on this kernel; assumed if that cannot be tried."""
    try:
        with (
            socket.create_server(("127.0.0.1", 0)) as server,
            socket.create_connection(server.getsockname(), _PROBE_TIMEOUT) as client,
            server.accept()[0],
        ):
            return peer_user(client) is not None
    except OSError:
        return True


def _tcp_owner(own: tuple[str, int], other: tuple[str, int]) -> int | None:
    """Return the owner of the socket at `own` that is connected to `other`. Raises OSError."""
    hosts = [unmap_host(end[0]).partition("%")[0] for end in (own, other)]
    family = socket.AF_INET6 if ":" in hosts[0] else socket.AF_INET
    ends = _ENDS.pack(own[1], other[1], *(socket.inet_pton(family, host) for host in hosts))
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, _ALL_STATES, ends, 0, _NO_COOKIE)
    # The padding makes the request as long as the answer's head, which is then returned whole.
    found = netlink_request(
        _SOCK_DIAG_BY_FAMILY,
        request.ljust(_ANSWER.size, b"\0"),
        flags=0,
        protocol=_NETLINK_SOCK_DIAG,
    )
    if not found:
        return None
    state, user, inode = _ANSWER.unpack(found[0][0])
    # Without such a connection, the kernel answers with a socket that listens on the port. A socket
    # that its program has closed has no inode, and can be reported as root's.
    return user if inode and state != _TCP_LISTEN else None
