"""Binds the sockets for gossip and RPC, before anything uses them."""

import errno
import grp
import os
import socket
import stat
from contextlib import suppress

from serfd.base.address import RPC_PORT, split_service, unix_path
from serfd.base.denials import permission_hint
from serfd.base.errors import ConfigError, UnavailableError
from serfd.system.subprocesses.own_files import keep_from_forks
lazy from serfd.protocol.effects import Address  # takes 5 ms and is needed only after a failure

RECEIVE_BUFFER = 2 << 20
"""Bytes requested from the system, whose default holds only about 90 gossip packets."""
BACKLOG = 512
"""Connections that may wait to be accepted on a listening socket; the system may allow fewer."""
ANYWHERE = "0.0.0.0"
"""All addresses of this host, including IPv6 if the system supports it, as in Serf's agents."""
_FREE_PORT_TRIES = 10
"""Port 0 may give a port that is free for TCP, but not for UDP."""
_TCP_HEADER_EXTRA = 20 - 8
"""Bytes by which TCP's header is longer than UDP's. The system deducts TCP's options itself."""


def bind_gossip(
    host: str, port: int, packet_size_max: int | None = None
) -> tuple[socket.socket, socket.socket]:
    """Return a TCP and a UDP socket on the same port; port 0 selects one that is free for both.

    Accepted connections keep to `packet_size_max`; see `limit_segments`. Raises ConfigError, which
    names the address, if it is not available.
    """
    tries = 1 if port else _FREE_PORT_TRIES
    while True:
        tries -= 1
        tcp = bind_ip("bind", host, port, socket.SOCK_STREAM)
        limit_segments(tcp, packet_size_max)
        try:
            udp = bind_ip("bind", host, tcp.getsockname()[1], socket.SOCK_DGRAM)
        except ConfigError:  # `bind_ip` raises its subclass UnavailableError
            tcp.close()
            if not tries:
                raise
            continue
        # Enlarge the receive buffer. If the system grants less than half, ask for half instead.
        size = RECEIVE_BUFFER
        while udp.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) < size and size > 65536:
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, size)
            size //= 2
        return tcp, udp


def limit_segments(tcp: socket.socket, packet_size_max: int | None) -> None:
    """Keep a socket's IP packets as small as those of datagrams with `packet_size_max` bytes.

    The socket must not be connected yet: the handshake announces the limit, so that the peer keeps
    to it too. With None, or if the system refuses the limit, the system chooses the size.
    """
    if packet_size_max is not None and hasattr(socket, "TCP_MAXSEG"):
        segment_max = packet_size_max - _TCP_HEADER_EXTRA
        with suppress(OSError):
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, segment_max)


class RpcSocket:
    """The socket that RPC clients connect to. They wait in its backlog until it is served.

    At the end of a `with` statement, the socket is closed and its file, if it has one, is removed.
    """

    def __init__(self, rpc_addr: str, *, mode: str, group: str) -> None:
        """Bind the socket and listen.

        `mode`, in octal digits, and `group` are for a unix socket's file; by default, the group is
        this process's. Raises ConfigError, which says what to do, or ValueError if a setting is
        malformed.
        """
        self._path = unix_path(rpc_addr)
        self._file: os.stat_result | None = None
        if self._path is None:
            self.socket = bind_ip("rpc_addr", *rpc_address(rpc_addr), socket.SOCK_STREAM)
        else:
            self.socket = bind_unix(self._path, mode=int(mode, 8), group=group)
            self._file = os.lstat(self._path)

    def __enter__(self) -> socket.socket:
        return self.socket

    def __exit__(self, *raised: object) -> None:
        self.socket.close()
        if self._path is not None and self._file is not None:
            remove_socket(self._path, self._file)


def rpc_address(rpc_addr: str) -> tuple[str, int]:
    """Resolve an `rpc_addr` that is not a unix socket to an IP and a port. Raises ConfigError."""
    return resolve_address("rpc_addr", rpc_addr, default_port=RPC_PORT)


def remove_socket(path: str, file: os.stat_result) -> None:
    """Remove a unix socket's file, unless another file has taken its place."""
    with suppress(OSError):  # the file or its directory no longer exists
        if os.path.samestat(os.lstat(path), file):
            os.unlink(path)


def bind_ip(key: str, host: str, port: int, kind: socket.SocketKind) -> socket.socket:
    """Return a listening TCP socket or a UDP socket. Raises ConfigError, which names `key`."""
    is_dual = host == "::" or (host == ANYWHERE and socket.has_dualstack_ipv6())
    family = socket.AF_INET6 if is_dual or ":" in host else socket.AF_INET
    bound = socket.socket(family, kind)
    keep_from_forks(bound.fileno())
    try:
        if kind == socket.SOCK_STREAM:
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_dual:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        bound.settimeout(0)
        bound.bind(("::" if is_dual else host, port))
        if kind == socket.SOCK_STREAM:
            bound.listen(BACKLOG)
    except OSError as error:
        bound.close()
        what = "TCP" if kind == socket.SOCK_STREAM else "UDP"
        hint = {
            errno.EADDRINUSE: "; another agent may be running",
            errno.EADDRNOTAVAIL: "; this host has no such address",
        }.get(error.errno or 0, "")
        if key == "bind" and error.errno == errno.EADDRNOTAVAIL:
            hint = f" (the outer address of a NAT belongs in advertise){hint}"
        raise UnavailableError(
            f"cannot listen on {Address(host, port)} ({what}, {key}): "
            f"{os.strerror(error.errno or 0)}{hint}{permission_hint(error)}"
        ) from None
    return bound


def bind_unix(
    path: str,
    *,
    mode: int,
    group: str,
    key: str = "rpc_addr",
    group_key: str = "rpc_socket_group",
) -> socket.socket:
    """Return a listening unix socket. A file left by a process that has ended is replaced.

    The file has `mode` from the moment it exists, and without `group` this process's group. Raises
    ConfigError, which says what to do, and names the setting `key` or `group_key`.
    """
    group_id = find_group(group, key=group_key)
    folder = os.path.dirname(path)
    _remove_stale(path, key)
    bound = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    keep_from_forks(bound.fileno())
    bound.settimeout(0)
    umask = os.umask(~mode & 0o777)
    try:
        bound.bind(path)
    except OSError as error:
        bound.close()
        hint = {
            errno.ENOENT: f"; create the directory {folder} first",
            errno.EACCES: f"; serfd needs permission to create files in {folder}",
        }.get(error.errno or 0, "")
        hint += permission_hint(error)
        raise _cannot_listen(path, key, os.strerror(error.errno or 0) + hint) from None
    finally:
        os.umask(umask)
    try:
        # Nobody can connect before the socket listens, so the group is never wrong.
        os.chown(path, -1, group_id, follow_symlinks=False)
    except OSError as error:
        bound.close()
        os.unlink(path)
        raise ConfigError(
            f"{group_key} {group!r}: {os.strerror(error.errno or 0)}; the user that runs "
            f"serfd must be in that group{permission_hint(error)}"
        ) from None
    bound.listen(BACKLOG)
    return bound


def find_group(name: str, *, key: str = "rpc_socket_group") -> int:
    """Return the ID of a group, or -1, which chown(2) ignores, if the name is empty.

    Raises ConfigError.
    """
    try:
        return grp.getgrnam(name).gr_gid if name else -1
    except KeyError, ValueError:
        raise ConfigError(
            f"{key}: there is no group {name!r} on this machine; `getent group` lists all groups"
        ) from None


def resolve_address(key: str, text: str, *, default_port: int) -> tuple[str, int]:
    """Return the IP address and port of a setting that may contain a host name or a service name.

    A missing host means 0.0.0.0. Raises ConfigError.
    """
    host, port = split_setting(key, text, default_port=default_port)
    return _resolve_host(key, host), port


def split_setting(key: str, text: str, *, default_port: int) -> tuple[str, int]:
    """Do as `resolve_address` does, but leave a host's name as it is."""
    if "://" in text:
        raise UnavailableError(f"{key} must be HOST:PORT, not a URL")
    host, port = split_service(text, key=key)
    return host or ANYWHERE, _resolve_port(key, port or str(default_port))


def _resolve_host(key: str, host: str) -> str:
    """Return the first address of a host, IPv4 before IPv6 as in Serf."""
    with suppress(OSError, ValueError):
        socket.inet_pton(socket.AF_INET, host)
        return host  # a lookup would first import the codec for international names
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        first = next((info for info in found if info[0] == socket.AF_INET), found[0])
        return str(first[4][0])
    except OSError as error:
        why = _remedy_if_interface(key, host) or error.strerror
    except UnicodeError:
        why = "invalid host name"
    raise UnavailableError(f"{key}: cannot resolve {host!r}: {why}")


def _remedy_if_interface(key: str, host: str) -> str:
    """Return "" unless the setting's host is the name of a network interface."""
    try:
        socket.if_nametoindex(host)
    except OSError, ValueError:
        return ""
    if key == "bind":
        return f'it is a network interface; set interface = "{host}" (--iface) instead'
    return "it is a network interface; write its address instead"


def _resolve_port(key: str, port: str) -> int:
    """Return a port's number; the port may be the name of a service that getent(1) knows."""
    if port.isascii() and port.isdigit():
        return int(port)
    try:
        return socket.getservbyname(port.lower(), "tcp")
    except OSError, UnicodeError:
        raise ConfigError(
            f"{key}: {port!r} is neither a port from 0 to 65535 nor a service that this machine "
            "knows; `getent services` lists all services"
        ) from None


def _remove_stale(path: str, key: str) -> None:
    """Remove the file of a socket whose process has ended. Raises UnavailableError."""
    try:
        mode = os.lstat(path).st_mode
    except OSError:
        return  # if there is a problem, binding reports it
    if not stat.S_ISSOCK(mode):
        raise _cannot_listen(
            path, key, "the path is a file that is not a socket; remove it, or choose another path"
        )
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as asking:
        asking.settimeout(0)
        code = asking.connect_ex(path)
    if code in (0, errno.EAGAIN):  # the latter: a process listens there, and its backlog is full
        in_use = os.strerror(errno.EADDRINUSE)
        raise _cannot_listen(path, key, f"{in_use}; another agent may be running")
    if code != errno.ECONNREFUSED:
        raise _cannot_listen(path, key, f"a socket already exists there: {os.strerror(code)}")
    try:
        os.unlink(path)
    except OSError as error:
        raise _cannot_listen(
            path, key, f"cannot remove the socket of a process that has ended: {error.strerror}"
        ) from None


def _cannot_listen(path: str, key: str, why: str) -> UnavailableError:
    return UnavailableError(f"cannot listen on unix:{path} ({key}): {why}")


class BoundSocket:
    """A socket that is bound already, for a port of Twisted that would bind a new one."""

    def __init__(self, bound: socket.socket) -> None:
        self._bound = bound
        # These are needed for every packet.
        self.recvfrom = bound.recvfrom
        self.sendto = bound.sendto

    def bind(self, address: object) -> None:
        """Do nothing."""

    def __getattr__(self, name: str) -> object:
        return getattr(self._bound, name)
