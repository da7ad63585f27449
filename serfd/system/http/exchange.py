"""The HTTP client without I/O: one request, which h11 writes, and its response.

`serfd.system.http.fetch` carries an exchange out on the reactor, `serfd.system.http.client` in a
thread.
"""

import re
from base64 import b64encode
from collections.abc import Mapping
from typing import NamedTuple, Self
from urllib.parse import unquote, urlsplit
lazy from ssl import SSLContext

lazy import h11  # not at the start of a daemon whose checks are of other kinds

from serfd.system.http.response import ResponseReader
lazy from serfd.client.tls import client_context  # ssl takes 4 MB


class Url(NamedTuple):
    """An `http://` or `https://` URL."""

    scheme: str
    authority: str
    """Host and port as they were written, without user and password."""
    host: str
    port: int
    target: str
    """Path and query."""
    authorization: str
    """The header for the URL's user and password; empty if it has none."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Split a URL. Raises ValueError, which does not show the URL: it may contain a secret."""
        try:
            if not re.fullmatch("[!-~]+", text):
                raise ValueError
            parts = urlsplit(text)
            host = parts.hostname
            port = parts.port
            if parts.scheme not in ("http", "https") or not host:
                raise ValueError
            host.encode("idna")
        except ValueError:
            raise ValueError("url is not of the form https://HOST[:PORT]/PATH") from None
        user = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}"
        path = parts.path or "/"
        return cls(
            parts.scheme,
            parts.netloc.rpartition("@")[2],
            host.replace("%25", "%"),  # before the zone of an IPv6 address: RFC 6874
            port or (443 if parts.scheme == "https" else 80),
            f"{path}?{parts.query}" if parts.query else path,
            "" if parts.username is None else f"Basic {b64encode(user.encode()).decode()}",
        )

    @property
    def origin(self) -> str:
        """The URL without its secrets, for logs: for many servers the path is one."""
        return f"{self.scheme}://{self.authority}"

    @property
    def headers(self) -> Mapping[str, str]:
        """The default headers of a request."""
        headers = {"Host": self.authority, "User-Agent": "serfd", "Accept": "*/*"}
        return headers | ({"Authorization": self.authorization} if self.authorization else {})


def merged(*headers: Mapping[str, str]) -> dict[str, str]:
    """Return all headers; a later one replaces an earlier one of the same name in any case."""
    pairs = (pair for mapping in headers for pair in mapping.items())
    return dict({name.lower(): (name, value) for name, value in pairs}.values())


def encode_request(method: str, target: str, headers: Mapping[str, str], body: bytes) -> bytes:
    """Return a request for a connection of its own. Raises ValueError."""
    own = {"Connection": "close"}
    if body or method in ("POST", "PUT", "PATCH"):
        own["Content-Length"] = str(len(body))
    connection = h11.Connection(h11.CLIENT)
    try:
        lines = [
            (name.encode(), value.strip(" \t").encode("latin-1"))
            for name, value in merged(headers, own).items()
        ]
        head = h11.Request(method=method, target=target, headers=lines)
        events = (head, h11.Data(body), h11.EndOfMessage())
        return b"".join(connection.send(event) or b"" for event in events)
    except h11.LocalProtocolError, UnicodeError:  # their messages would show the header
        raise ValueError("the method or a header is not valid in HTTP") from None


class HttpExchange(ResponseReader):
    """One request on a connection of its own, and the reader of its response."""

    def __init__(self, request: bytes, *, body_max: int) -> None:
        """Read at most `body_max` bytes of the response's body."""
        super().__init__(body_max)
        self.request = request
        """The bytes to send, from `encode_request`."""


def tls_context(ca_file: str, *, verify: bool) -> "SSLContext":
    """Return the TLS settings of connections. Raises ValueError if `ca_file` cannot be used."""
    try:
        return client_context(ca_file, verify=verify)
    except OSError as error:  # ssl.SSLError among them
        raise ValueError(f"ca_file: cannot use {ca_file}: {error}") from None
