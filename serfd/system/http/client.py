"""`HttpTarget`: post to a web address from a thread, with a way to abort the request.

Plugins import it from `serfd.hooks`.
"""

import socket
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any, NamedTuple, Protocol
lazy from ssl import SSLContext

from serfd.protocol.effects import Address
from serfd.system.http.exchange import HttpExchange, Url, encode_request, merged, tls_context

RETRY_AFTER_MAX = 300.0
"""Seconds: the longest pause that a receiver can ask for."""

_RETRYABLE = (408, 425, 429)
"""Statuses below 500 after which another attempt makes sense. RFC 9110, RFC 8470, RFC 6585."""


class HttpReply(NamedTuple):
    """The outcome of a request."""

    problem: str
    """Why it failed, for the log."""
    status: int = 0
    """The HTTP status; 0 if there was no answer."""
    pause: float = 0.0
    """Seconds after which the receiver wants the next attempt (Retry-After)."""

    @property
    def is_accepted(self) -> bool:
        """Whether the receiver has accepted the request."""
        return 200 <= self.status < 300

    @property
    def is_retryable(self) -> bool:
        """Whether another attempt may succeed."""
        return self.status == 0 or self.status >= 500 or self.status in _RETRYABLE


class HttpTarget:
    """A web address to post to, checked when it is built."""

    def __init__(
        self, url: str, *, headers: Mapping[str, str] = {}, verify: bool = True, ca_file: str = ""
    ) -> None:
        """Raise ValueError, without showing the address, for an invalid `url` or `ca_file`.

        Args:
            url: `https://` or `http://`; a user and password in it become an Authorization header.
            headers: further headers of each request.
            verify: whether the server's certificate is checked.
            ca_file: trusted certificates, PEM; empty: those of the system.
        """
        self._url = Url.parse(url)
        self.name = self._url.origin
        """The address without its secrets, for logs."""
        self._headers = merged(self._url.headers, {"Content-Type": "application/json"}, headers)
        self._tls = tls_context(ca_file, verify=verify) if self._url.scheme == "https" else None

    def post(self, timeout: float) -> "HttpPost":
        """Prepare a request; each of its steps may take `timeout` seconds."""
        return HttpPost(_Socket(self._url, self._tls, timeout), self._url.target, self._headers)


class Connection(Protocol):
    """A blocking connection that is yet to be made, such as one of `http.client`."""

    host: str
    port: int
    sock: Any

    def connect(self) -> None: ...

    def close(self) -> None: ...


class HttpPost:
    """One request, to be run in a thread."""

    def __init__(self, connection: Connection, path: str, headers: dict[str, str]) -> None:
        self._connection = connection
        self._path = path
        self._headers = headers
        self._has_connected = False

    def run(self, body: bytes, headers: Mapping[str, str] = {}) -> HttpReply:
        """Make the request and block until the answer; an error is a reply without a status."""
        connection = self._connection
        host = {"Host": str(Address(connection.host, connection.port))}
        headers = merged(host, self._headers, headers)
        # Only the status counts, so the body is not awaited: if reading it failed, a receiver that
        # has accepted the post would get it again.
        exchange = HttpExchange(encode_request("POST", self._path, headers, body), body_max=0)
        try:
            connection.connect()
            self._has_connected = True
            connection.sock.sendall(exchange.request)
            while (response := exchange.received(_next_bytes(connection.sock))) is None:
                pass
            pause = retry_after(response.headers.get("retry-after", ""), datetime.now(UTC))
            return HttpReply(f"status {response.status}", response.status, pause)
        except OSError as error:
            return HttpReply(repr(error)[:200])
        finally:
            connection.close()

    def reach(self) -> HttpReply | None:
        """Only connect, instead of `run`, and block until then; return None if that works."""
        try:
            self._connection.connect()
        except OSError as error:
            return HttpReply(repr(error)[:200])
        finally:
            self._connection.close()
        return None

    def abort(self) -> None:
        """Let `run` fail. Any thread may call this at any time."""
        connected = self._connection.sock
        if connected is not None:
            with suppress(OSError):  # the request may just have ended
                # The method of the plain socket: that of a TLS socket is not thread-safe.
                socket.socket.shutdown(connected, socket.SHUT_RDWR)


class _Socket:
    """A `Connection` that tries each address of the host in turn.

    Each gets a share of the timeout, at least a quarter, so that a silent one does not use it up.
    """

    def __init__(self, url: Url, tls: "SSLContext | None", timeout: float) -> None:
        self.host = url.host
        self.port = url.port
        self.sock: Any = None
        self._tls = tls
        self._timeout = timeout

    def connect(self) -> None:
        found = socket.getaddrinfo(self.host, self.port, type=socket.SOCK_STREAM)
        for tried, (family, kind, _, _, address) in enumerate(found, 1):
            try:
                self.sock = socket.socket(family, kind)
                self.sock.settimeout(self._timeout / min(len(found), 4))
                self.sock.connect(address)
                break
            except OSError:
                self.close()
                if tried == len(found):
                    raise
        self.sock.settimeout(self._timeout)
        if self._tls is not None:
            name = self.host.removesuffix(".")  # no certificate has the final dot
            self.sock = self._tls.wrap_socket(
                self.sock, server_hostname=name, do_handshake_on_connect=False
            )
            self.sock.do_handshake()

    def close(self) -> None:
        if self.sock is not None:
            self.sock.close()


def _next_bytes(connected: socket.socket) -> bytes:
    """Return what arrives; nothing at the end of the connection."""
    try:
        return connected.recv(65_536)
    except ConnectionResetError:  # a receiver has closed without reading all of the request
        return b""


def retry_after(value: str, now: datetime) -> float:
    """Convert the Retry-After header to seconds, within limits; 0 if invalid. RFC 9110, 10.2.3."""
    try:
        if value.isdecimal():
            seconds = float(value)
        else:
            date = parsedate_to_datetime(value)
            seconds = (date.replace(tzinfo=date.tzinfo or UTC) - now).total_seconds()
    except ValueError, OverflowError:
        return 0.0
    return min(max(0.0, seconds), RETRY_AFTER_MAX)
