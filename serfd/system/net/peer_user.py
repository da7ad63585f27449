"""Asks the kernel which user of this host is at the other end of a connection."""

import socket
import struct
from contextlib import suppress

from serfd.base.address import unmap_host
from serfd.system.net.netlink import netlink_request

_CREDENTIALS = struct.Struct("=iII")
"""struct ucred: process, user and group."""
_SO_PEERGROUPS = 59
"""Linux's number, which Python does not name."""
_GROUPS_SIZE = 1024
"""Bytes for the numbers of a user's groups: the most that Python's `getsockopt` returns."""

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


def peer_process(connection: socket.socket) -> tuple[int, int]:
    """Return the ids of the process that has connected to a unix socket, and of its user."""
    process, user, _ = _credentials(connection)
    return process, user


def peer_account(connection: socket.socket) -> tuple[int, frozenset[int]]:
    """Return the ids of the user who has connected to a unix socket, and of that user's groups."""
    _, user, group = _credentials(connection)
    try:
        groups = connection.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _GROUPS_SIZE)
    except OSError:  # the user is in more groups than fit: only the first one counts
        groups = b""
    return user, frozenset((group, *memoryview(groups).cast("I")))


def peer_user(connection: socket.socket) -> int | None:
    """Return the id of the user who owns the other end of a unix or TCP connection.

    It is None if that end is on another host or in another network namespace, or if its program has
    closed it.
    """
    try:
        if connection.family == socket.AF_UNIX:
            return peer_process(connection)[1]
        client = connection.getpeername()
        server = connection.getsockname()
        user = _diagnosed_owner(client, server)
        # A kernel that does not even know this end of the connection lacks sock_diag(7).
        if user is None and _diagnosed_owner(server, client) is None:
            user = _listed_owner(client, server)
        # After a reset, the answer could be about a later connection from the same port.
        connection.getpeername()
    except OSError:
        return None
    return user


def _credentials(connection: socket.socket) -> tuple[int, ...]:
    packed = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return _CREDENTIALS.unpack(packed)


def _diagnosed_owner(own: tuple[str, int], other: tuple[str, int]) -> int | None:
    """Ask sock_diag(7) for the owner of the socket at `own` that is connected to `other`."""
    hosts = [_plain_host(end) for end in (own, other)]
    family = socket.AF_INET6 if ":" in hosts[0] else socket.AF_INET
    ends = _ENDS.pack(own[1], other[1], *(socket.inet_pton(family, host) for host in hosts))
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, _ALL_STATES, ends, 0, _NO_COOKIE)
    try:
        # The padding makes the request as long as the answer's head, which is then returned whole.
        found = netlink_request(
            _SOCK_DIAG_BY_FAMILY,
            request.ljust(_ANSWER.size, b"\0"),
            flags=0,
            protocol=_NETLINK_SOCK_DIAG,
        )
    except OSError:
        return None
    if not found:
        return None
    state, user, inode = _ANSWER.unpack(found[0][0])
    # Without such a connection, the kernel answers with a socket that listens on the port. A socket
    # that its program has closed has no inode, and can be reported as root's.
    return user if inode and state != _TCP_LISTEN else None


def _listed_owner(own: tuple[str, int], other: tuple[str, int]) -> int | None:
    """Like `_diagnosed_owner`, but search the list of all sockets in /proc, which is slower."""
    wanted = [(_plain_host(end), end[1]) for end in (own, other)]
    ports = [f":{port:04X}" for _, port in wanted]
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with suppress(FileNotFoundError), open(table, encoding="ascii") as rows:
            for row in rows:
                if not all(port in row for port in ports):
                    continue
                _, local, remote, _, _, _, _, user, _, inode, *_ = row.split()
                if [_listed_end(local), _listed_end(remote)] == wanted and inode != "0":
                    return int(user)
    return None


def _listed_end(text: str) -> tuple[str, int]:
    """Parse `0100007F:1CCD`, whose address consists of 32-bit words in the host's byte order."""
    words, port = text.split(":")
    numbers = [int(words[start : start + 8], 16) for start in range(0, len(words), 8)]
    family = socket.AF_INET if len(numbers) == 1 else socket.AF_INET6
    host = socket.inet_ntop(family, struct.pack(f"={len(numbers)}I", *numbers))
    return unmap_host(host), int(port, 16)


def _plain_host(end: tuple[str, int]) -> str:
    return unmap_host(end[0]).partition("%")[0]
