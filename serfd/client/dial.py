"""Connecting to an agent: address syntax, TCP, unix sockets, TLS, and clear errors.

`socket` wraps `_socket` and imports selectors and enum for it: 4.6 of the 18 ms that a `serfctl`
would take. The kernel's plain sockets are enough here.
"""

from __future__ import annotations

import _socket
import os
lazy from collections.abc import Iterator
lazy from typing import Any

from .errors import CannotConnect, RpcError
lazy from .tls import TlsSocket
lazy from .tls_files import TlsFiles

type Socket = _socket.socket | TlsSocket

RPC_PORT = 7373
RPC_ADDR = f"127.0.0.1:{RPC_PORT}"
UNIX_PREFIX = "unix:"
SOCKET_PATH_MAX = 107
"""Bytes of a unix socket's path. The kernel needs one more for the final NUL (unix(7))."""
RECEIVE_SIZE = 1 << 16
"""Bytes that a blocking connection reads in one call."""
SIGNAL_DELAY_MAX = 1.0
"""Seconds after which a wait without a limit returns to Python. A Ctrl-C that arrives just before
the system call does not interrupt it, and Python handles the signal only when the call returns."""
PAUSE_MAX = 10.0
"""Seconds between two attempts to reconnect, when the agent has been away for a while."""


def dial(address: str, timeout: float, tls: TlsFiles | None) -> Socket:
    """Return a connected socket.

    Args:
        address: `host`, `host:port`, `[v6]:port` or `unix:path`.
        timeout: limit in seconds for connecting, and afterwards for each call on the socket.
        tls: use TLS with these files. Ignored for a unix socket.

    Raises:
        CannotConnect: in the words of Go's client.
    """
    if address.startswith(UNIX_PREFIX):
        path = socket_path(address)
        try:
            return _connect(_socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM), path, timeout)
        except OSError as error:
            raise unix_failure(path, error) from None
    host, port = split_address(address)
    connection = _connect_tcp(host, port, timeout)
    if tls is None:
        return connection
    return TlsSocket(connection, address=address, host=host, files=tls)


def split_address(address: str) -> tuple[str, str]:
    """Split `host:port`, `[v6]:port`, `:port` or a host into host and port.

    Raises:
        CannotConnect: the address is invalid.
    """
    if not address:
        raise _bad_address("missing address")
    # The resolver would read 7374 as the address 0.0.28.206.
    if address.isascii() and address.isdigit() and len(address) <= 5 and int(address):
        raise _bad_address(f"address {address}: the host is missing")
    host, _, port = address.rpartition(":") if ":" in address else (address, "", "")
    if port[-1:] == "]":
        host = address
        port = ""
    if host[:1] == "[" and host[-1:] == "]":
        host = host[1:-1]
    elif ":" in host:
        raise _bad_address(f"address {address}: too many colons in address")
    if port.isdigit() and not (port.isascii() and len(port) <= 5 and int(port) <= 65535):
        raise _bad_address(f"address {port}: invalid port")
    # As in Go, an empty host is this host. Go's client requires a port.
    return host or "localhost", port or str(RPC_PORT)


def socket_path(address: str) -> str:
    """Return the path in `unix:path`. Raises CannotConnect if its length is invalid."""
    path = address.removeprefix(UNIX_PREFIX)
    size = len(os.fsencode(path))
    if not 0 < size <= SOCKET_PATH_MAX:
        raise CannotConnect(
            f"dial unix {path}: a path of {size} bytes",
            f"`address` must be unix:PATH, with a path of at most {SOCKET_PATH_MAX} bytes.",
        )
    return path


def keep_alive(connection: _socket.socket) -> None:
    """Let the kernel notice within two minutes that the agent's machine is gone."""
    connection.setsockopt(_socket.SOL_SOCKET, _socket.SO_KEEPALIVE, 1)
    connection.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_KEEPIDLE, 60)
    connection.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_KEEPINTVL, 15)
    connection.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_KEEPCNT, 4)


def pauses() -> Iterator[float]:
    """Yield the seconds to wait before each attempt to reconnect: 0.1, 0.2, 0.4 ... `PAUSE_MAX`."""
    pause = 0.1
    while True:
        yield pause
        pause = min(2 * pause, PAUSE_MAX)


def login_hint(address: str, tls: TlsFiles | None) -> str:
    """Return what may be missing if an agent closes the connection during the login."""
    if address.startswith(UNIX_PREFIX):
        return ""
    if tls is None:
        return "If it uses TLS, pass `tls`."
    if not tls.certificate:
        return "If it requires a client certificate, pass `tls.certificate` and `tls.key`."
    return ""


def network_text(address: str) -> str:
    """An address as Go writes it: `tcp 127.0.0.1:7373`, `unix /run/serfd/rpc.sock`."""
    return address.replace(":", " ", 1) if address.startswith(UNIX_PREFIX) else f"tcp {address}"


# Failures, in the words of Go's client.


def lookup_failure(host: str, port: str, error: Exception) -> CannotConnect:
    """Return the error for a host whose address was not found."""
    number = error.errno if isinstance(error, _socket.gaierror) else None
    if number == _socket.EAI_SERVICE:
        return _bad_address(f"address tcp/{port}: unknown port")
    if number == _socket.EAI_AGAIN:
        return CannotConnect(
            f"dial tcp: lookup {host}: temporary failure in name resolution",
            "No name server answered; try the IP address.",
        )
    return _bad_address(f"lookup {host}: no such host")


def tcp_failure(where: tuple[Any, ...], error: OSError) -> CannotConnect:
    """Return the error for a failed connection to the socket address `where`."""
    address = f"[{where[0]}]:{where[1]}" if len(where) == 4 else f"{where[0]}:{where[1]}"
    return CannotConnect(
        f"dial tcp {address}: {_reason(error)}",
        "Is serfd running there? If it listens elsewhere, set `address` to HOST:PORT or unix:PATH.",
    )


def unix_failure(path: str, error: OSError) -> CannotConnect:
    """Return the error for a failed connection to the unix socket at `path`."""
    advice = "Is serfd running there? Its rpc_addr says where the socket is."
    if isinstance(error, PermissionError):
        advice = (
            "The agent's rpc_socket_mode and rpc_socket_group decide who may connect: join the "
            f"group that `ls -l {path}` shows, or use its owner's account."
        )
    return CannotConnect(f"dial unix {path}: {_reason(error)}", advice)


def write_failure(address: str) -> RpcError:
    """Return the error for an agent that does not read a request in time."""
    return RpcError(f"write {network_text(address)}: i/o timeout")


def _reason(error: OSError) -> str:
    return f"connect: {os.strerror(error.errno).lower()}" if error.errno else "i/o timeout"


def _bad_address(reason: str) -> CannotConnect:
    return CannotConnect(
        f"dial tcp: {reason}",
        "`address` must be HOST, HOST:PORT, [IPV6]:PORT or unix:PATH, such as 127.0.0.1:7373.",
    )


# Steps.


def _connect_tcp(host: str, port: str, timeout: float) -> _socket.socket:
    try:
        # As bytes, because a str would go through the idna codec, whose import takes 4 ms.
        found = _socket.getaddrinfo(
            host.encode() if host.isascii() else host, port, 0, _socket.SOCK_STREAM
        )
    except (OSError, UnicodeError) as error:
        raise lookup_failure(host, port, error) from None
    failure = _bad_address(f"lookup {host}: no such host")
    for family, kind, protocol, _, where in found:
        try:
            connection = _connect(_socket.socket(family, kind, protocol), where, timeout)
            keep_alive(connection)
            return connection
        except OSError as error:
            failure = tcp_failure(where, error)
    raise failure


def _connect(
    connection: _socket.socket, where: tuple[Any, ...] | str, timeout: float
) -> _socket.socket:
    try:
        connection.settimeout(timeout)
        connection.connect(where)
    except BaseException:
        connection.close()
        raise
    return connection
