"""`HttpTarget`: post to a web address from a thread, with a way to abort the request.

Plugins import it from `serfd.hooks`.
"""

import re
import ssl
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from socket import SHUT_RDWR, socket
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

__all__ = ["HttpTarget", "HttpPost", "HttpReply"]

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
        try:
            if not re.fullmatch("[!-~]+", url):
                raise ValueError
            parts = urlsplit(url)
            host, self._port = parts.hostname, parts.port
            if parts.scheme not in ("http", "https") or not host:
                raise ValueError
        except ValueError:
            raise ValueError("url is not of the form https://HOST[:PORT]/PATH") from None
        self._host = host
        self._path = (parts.path or "/") + f"?{parts.query}" * bool(parts.query)
        # For many receivers, what follows the host is the secret that lets a client post.
        self.name = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        """The address without its secrets, for logs."""
        self._headers = {"Content-Type": "application/json", "User-Agent": "serfd"}
        if parts.username is not None:
            user = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
            self._headers["Authorization"] = f"Basic {b64encode(user.encode()).decode()}"
        self._headers |= headers
        self._tls: ssl.SSLContext | None = None
        if parts.scheme == "https":
            self._tls = _tls_context(ca_file, verify=verify)

    def post(self, timeout: float) -> "HttpPost":
        """Prepare a request; each of its steps may take `timeout` seconds."""
        if self._tls is None:
            connection = HTTPConnection(self._host, self._port, timeout=timeout)
        else:
            connection = HTTPSConnection(self._host, self._port, timeout=timeout, context=self._tls)
        return HttpPost(connection, self._path, self._headers)


class HttpPost:
    """One request, to be run in a thread."""

    def __init__(self, connection: HTTPConnection, path: str, headers: dict[str, str]) -> None:
        self._connection = connection
        self._path = path
        self._headers = headers

    def run(self, body: bytes, headers: Mapping[str, str] = {}) -> HttpReply:
        """Make the request and block until the answer; an error is a reply without a status."""
        try:
            self._connection.request("POST", self._path, body, {**self._headers, **headers})
            response = self._connection.getresponse()
            pause = retry_after(response.headers.get("Retry-After", ""), datetime.now(UTC))
            return HttpReply(f"status {response.status}", response.status, pause)
        except (OSError, HTTPException) as error:
            return HttpReply(repr(error)[:200])
        finally:
            self._connection.close()

    def abort(self) -> None:
        """Let `run` fail. Any thread may call this at any time."""
        connected: socket | None = self._connection.sock
        if connected is not None:
            with suppress(OSError):  # the request may just have ended
                # The method of the plain socket: that of a TLS socket is not thread-safe.
                socket.shutdown(connected, SHUT_RDWR)


def _tls_context(ca_file: str, *, verify: bool) -> ssl.SSLContext:
    """Return the TLS settings of connections. Raises ValueError if `ca_file` cannot be used."""
    try:
        context = ssl.create_default_context(cafile=ca_file or None)
    except OSError as error:  # ssl.SSLError among them
        raise ValueError(f"ca_file: cannot use {ca_file}: {error}") from None
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def retry_after(value: str, now: datetime) -> float:
    """Convert the Retry-After header to seconds, within limits; 0 if invalid. RFC 9110, 10.2.3."""
    try:
        seconds = (
            float(value)
            if value.isdecimal()
            else (parsedate_to_datetime(value) - now).total_seconds()
        )
    except (ValueError, TypeError):
        return 0.0
    return min(max(0.0, seconds), RETRY_AFTER_MAX)
