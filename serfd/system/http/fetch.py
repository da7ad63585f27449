"""`fetch`: makes an HTTP request on the reactor, with redirects.

No thread waits for the server, since a few hanging ones would fill a pool and delay all requests.
An `HttpExchange` has the bytes of one request and parses its response, without doing any I/O.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import cached_property
from string import punctuation
from typing import Any
from urllib.parse import quote, urljoin
lazy from ssl import SSLContext

from twisted.internet.defer import CancelledError, Deferred, TimeoutError

from serfd.system.http.exchange import HttpExchange, Url, encode_request, merged
from serfd.system.http.response import BadResponse, Response
from serfd.system.net.dial import AnyStream, connected

BODY_MAX = 65_536
"""The most bytes of a response's body that the caller gets."""
DISCARDED_MAX = 64 << 20
"""The most bytes of the rest of a body that are read and discarded."""
REDIRECTS_MAX = 10
"""Redirects that one request follows."""


@dataclass(frozen=True)
class Request:
    """An HTTP request: its URL, method, headers and body."""

    url: Url
    method: str = "GET"
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    server_name: str = ""
    """The name that the server's certificate must have; empty: the URL's host."""

    def exchange(self) -> HttpExchange:
        """Return a new exchange. Raises ValueError if the method or a header is invalid."""
        return HttpExchange(self._encoded, body_max=0 if self.method == "HEAD" else BODY_MAX)

    @cached_property
    def _encoded(self) -> bytes:
        headers = merged(self.url.headers, self.headers)
        return encode_request(self.method, self.url.target, headers, self.body)

    def redirected(self, response: Response) -> "Request | None":
        """Return the request that a redirect asks for (RFC 9110, 15.4). Raises BadResponse."""
        if response.status not in (301, 302, 303, 307, 308) or "location" not in response.headers:
            return None
        location = quote(response.headers["location"], safe=punctuation, encoding="latin-1")
        try:
            url = Url.parse(urljoin(self.url.origin + self.url.target, location))
        except ValueError:
            raise BadResponse(f"status {response.status} with an invalid Location") from None
        if url.origin == self.url.origin:
            request = replace(self, url=self.url._replace(target=url.target))
        else:  # headers may be secrets of the first server
            name = self.server_name if url.host == self.url.host else ""
            request = replace(self, url=url, headers={}, server_name=name)
        if response.status < 307 and self.method != "HEAD":
            return replace(request, method="GET", body=b"")
        return request


async def fetch(
    reactor: Any,
    request: Request,
    *,
    tls: "Callable[[], Awaitable[SSLContext]]",
    follow_redirects: bool,
    without_body: Callable[[Response], None] | None = None,
    discard_until: float = 0.0,
) -> Response:
    """Return the response; `tls` is called only for `https://`. Cancel to limit the time.

    `without_body` is for a caller that can do without the body. A faulty body then counts as empty,
    and if the caller cancels during the body, `without_body` is called with the response's head.

    A body beyond `BODY_MAX` does not delay the response. Its rest is read in the background until
    the time `discard_until` on the reactor's clock, so that the server logs no broken pipe.

    Raises OSError, and what `dial` raises.
    """
    for _ in range(REDIRECTS_MAX + 1):
        context = await tls() if request.url.scheme == "https" else None
        exchange = request.exchange()
        try:
            response = await _send(reactor, request, exchange, context, discard_until)
        except OSError:
            if without_body is None or exchange.head is None:
                raise
            response = exchange.head
        except CancelledError:
            if without_body is not None and exchange.head is not None:
                without_body(exchange.head)
            raise
        following = request.redirected(response) if follow_redirects else None
        if following is None:
            return response
        request = following
    raise BadResponse(f"more than {REDIRECTS_MAX} redirects")


async def _send(
    reactor: Any,
    request: Request,
    exchange: HttpExchange,
    tls: "SSLContext | None",
    discard_until: float,
) -> Response:
    url = request.url
    async with AsyncExitStack() as closing:
        connection = connected(reactor, url.host, url.port, tls, request.server_name)
        stream = await closing.enter_async_context(connection)
        stream.write(exchange.request)
        while (response := exchange.received(await stream.read())) is None:
            pass
        time_left = discard_until - reactor.seconds()
        if exchange.bytes_left and time_left > 0:
            size = min(exchange.bytes_left, DISCARDED_MAX)
            discarding = Deferred.fromCoroutine(_discard(stream, size, closing.pop_all()))
            _ = discarding.addTimeout(time_left, reactor).addErrback(
                lambda failure: failure.trap(TimeoutError, OSError)
            )
        return response


async def _discard(stream: AnyStream, size: float, closing: AsyncExitStack) -> None:
    """Read `size` bytes, or to the end of the connection, and then close it."""
    async with closing:
        while size > 0:
            data = await stream.read()
            if not data:
                break
            size -= len(data)
