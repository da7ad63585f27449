"""`HttpServer`: HTTP for plugins, with limits that hold against slow and numerous clients.

A plugin imports it from `serfd.hooks`, and passes it to `agent.listen`.
"""

import logging
import typing
from collections.abc import Awaitable, Callable, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IPushProducer,
    ITCPTransport,
    IUNIXTransport,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from serfd.system.http.framing import ChunkedBody, Head, check_beginning, encode_head, parse_head
from serfd.system.http.messages import (
    TEXT,
    BadRequest,
    HttpAnswer,
    HttpPeer,
    HttpRequest,
    allows_body,
    problem,
)
from serfd.system.http.shared_bodies import SharedBodies
from serfd.system.net.peer_user import peer_account

LOG_INTERVAL = 60.0
"""Seconds between two warnings about too many clients."""

Handler: TypeAlias = Callable[[HttpRequest], HttpAnswer | Awaitable[HttpAnswer]]
"""Answers a request, immediately or later; the work is cancelled if the client disconnects."""
Page: TypeAlias = Callable[[], HttpAnswer | Awaitable[HttpAnswer]]


REQUEST_TIME_MAX: Final = 5
"""Seconds a client has for a whole request, counted from its connection or its first byte."""
IDLE_TIME_MAX: Final = 65
"""Seconds a connection stays open after an answer: Prometheus asks once a minute. A client has as
long for each next piece of a long body."""
CLOSE_TIME_MAX: Final = 10
"""Seconds a client has to receive a short last answer before its connection is aborted."""
HEAD_MAX: Final = 8192
"""Bytes of the request line and all headers."""
UNSENT_MAX: Final = 256 << 10
"""Bytes that a stream may write while its client does not read."""
UNSENT_IN_ALL_MAX: Final = 64 << 20
"""Bytes that may wait for all clients together; beyond that, the one with most is disconnected.
Equal bodies count once, and a single longer one may wait alone."""
PIECE = 32 << 10
"""Bytes of a long body that are written to a transport at a time. Twisted's transports accept
pieces until they hold more than 64 KiB; that much per connection is not counted in
`UNSENT_IN_ALL_MAX`."""

_COMMON_NAME = "2.5.4.3"
"""The OID of the common name in a certificate's subject."""


class HttpLimits(NamedTuple):
    """The limits for clients."""

    connections: int = 32
    """Clients that may be connected at the same time."""
    connections_of_one: int = 16
    """Clients from one address that may be connected at the same time."""
    body: int = 0
    """Bytes of a request's body."""


_FEW = HttpLimits()


class _Counters(typing.Protocol):
    def count(self, name: str, /) -> None: ...


class ServerOwner(typing.Protocol):
    """What a server needs of its plugin's `Agent`."""

    logger: logging.Logger

    @property
    def reactor(self) -> Any: ...

    @property
    def metrics(self) -> _Counters: ...

    @property
    def as_task(self) -> Callable[[Any], Deferred[Any]]: ...

    def failed(self, what: str, /) -> None: ...


class HttpServer(Factory):
    """Accepts a limited number of clients, and passes their requests to a function."""

    noisy = False

    def __init__(self, agent: ServerOwner, answer: Handler, limits: HttpLimits = _FEW) -> None:
        self.agent = agent
        self.answer = answer
        self.limits = limits
        self.clock = agent.reactor
        self.connections: dict[HttpConnection, None] = {}
        """The open connections; the one that has been silent longest comes first."""
        self._logged_at = -LOG_INTERVAL
        # The long bodies that wait for slow clients. Equal ones are kept once, and `share` divides
        # the size of each among its clients.
        self.bodies = SharedBodies()

    def buildProtocol(self, addr: IAddress | None) -> HttpConnection | None:
        """Accept a client. If there are too many, close the connection of a silent one.

        Return None, which closes the new connection, if all others are being answered.
        """
        source = getattr(addr, "host", "")
        of_one = [connection for connection in self.connections if connection.source == source]
        crowd = None
        if len(of_one) >= self.limits.connections_of_one:
            crowd = of_one
        elif len(self.connections) >= self.limits.connections:
            crowd = list(self.connections)
        if crowd is not None:
            silent = next((connection for connection in crowd if connection.is_silent), None)
            if silent is not None and silent._is_full:
                # A client that reads from the system's large buffers seems silent for a long time.
                silent = next((connection for connection in crowd if connection._is_spare), silent)
            self._log_limit(len(crowd), source if crowd is of_one else "all addresses")
            if silent is None:
                return None
            silent.abort()
            self.connections.pop(silent, None)
        return HttpConnection(self, source)

    def limit_unsent(self) -> None:
        """If too much data waits for all clients together, disconnect those with the most."""
        while True:
            written = sum(connection.unsent for connection in self.connections)
            held = self.bodies.size
            # A single body above the limit is not counted, or it could never be sent.
            if len(self.bodies) == 1 and held > UNSENT_IN_ALL_MAX:
                held = 0
            if written + held <= UNSENT_IN_ALL_MAX:
                return
            self.cut_off(
                max(
                    self.connections,
                    key=lambda connection: connection.unsent + self.bodies.share(connection),
                )
            )

    def cut_off(self, client: HttpConnection) -> None:
        """Disconnect a client that does not read."""
        self.agent.metrics.count("slow_clients")
        client.abort()
        self.connections.pop(client, None)

    def log_failure(self, target: str, failure: Failure) -> None:
        """Log that answering a request failed."""
        target = target.partition("?")[0]  # the options may contain a token
        self.agent.failed(f"answering {target}: {failure.getErrorMessage()}")
        self.agent.logger.error("Answering %s failed", target, extra={"details": failure})

    def _log_limit(self, count: int, where: str) -> None:
        self.agent.metrics.count("refused")
        now = self.clock.seconds()
        if now - self._logged_at >= LOG_INTERVAL:
            self._logged_at = now
            self.agent.logger.warning(
                "limit of %d clients from %s reached: closing silent connections", count, where
            )


def pages(by_path: Mapping[str, Page]) -> Handler:
    """Return a function that answers GET for exactly these paths."""

    def answer(request: HttpRequest) -> HttpAnswer | Awaitable[HttpAnswer]:
        if request.method not in ("GET", "HEAD"):
            return HttpAnswer(405, TEXT, b"only GET and HEAD\n", {"Allow": "GET, HEAD"})
        page = by_path.get(request.path)
        if page is None:
            return HttpAnswer(404, TEXT, f"there are only {', '.join(by_path)}\n".encode())
        return page()

    return answer


class HttpPhase(Enum):
    """What a connection is doing."""

    READING = 1
    """It waits for the next request, or for the rest of it."""
    ANSWERING = 2
    SENDING = 3
    """It waits for the client to read, to write the next pieces of a long body."""
    ANSWERED = 4
    """It waits for the reactor's next iteration, or for the client to read the answer."""
    CLOSED = 5
    """It has ended, or is about to."""


@implementer(IPushProducer)
class HttpConnection(Protocol):
    """One client. As its transport's producer, it is notified when the client reads too slowly."""

    transport: Any  # ITransport and IConsumer

    def __init__(self, server: HttpServer, source: str) -> None:
        """`source` is the client's IP address, or empty."""
        self.source = source
        self._server = server
        self._clock = server.clock
        self._phase = HttpPhase.READING
        self._buffer = b""
        self._head: Head | None = None
        """The head of the request whose body is still to come."""
        self._chunks: ChunkedBody | None = None
        self._is_idle = False
        """Whether the client was answered and has not started another request."""
        self._is_full = False
        """Whether the client does not read fast enough."""
        self._late = 0
        """Bytes that a stream has written since the client became too slow."""
        self.unsent = 0
        """Bytes written since the client became too slow, an upper limit for those that wait."""
        self._body = b""
        """A long body that is not written completely."""
        self._written = 0
        """How many bytes of that body have been written."""
        self._is_persistent = False
        """Whether the connection stays open after the current answer."""
        self._alarm: IDelayedCall | None = None
        self._peer: HttpPeer | None = None
        self._gone: Callable[[], object] | None = None
        """Is called if the connection ends early: it cancels the handler, or ends its stream."""

    @property
    def is_silent(self) -> bool:
        """Whether no handler or stream is at work, so that the client should send or read."""
        return self._phase is not HttpPhase.ANSWERING

    @property
    def _is_spare(self) -> bool:
        """Whether the connection only stays open for a further request."""
        return self._phase is HttpPhase.READING and self._is_idle

    def abort(self) -> None:
        """Close immediately, without sending the data that still waits."""
        self._drop_body()
        self.transport.abortConnection()

    # Twisted.

    def connectionMade(self) -> None:
        """Wait for the first request."""
        self._server.connections[self] = None
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(True)
            # Without keepalive, a stream to a machine that died would stay open forever.
            self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, streaming=True)
        self._set_alarm(REQUEST_TIME_MAX)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """End the work on the answer, which is no longer needed."""
        self._phase = HttpPhase.CLOSED
        self._server.connections.pop(self, None)
        self._drop_body()
        self._set_alarm(None)
        self._end_work()

    def dataReceived(self, data: bytes) -> None:
        """Buffer the data, and answer if it completes a request."""
        if self._phase is HttpPhase.CLOSED:
            return
        self._buffer += data
        if self._phase is HttpPhase.READING:
            self._read()
        elif len(self._buffer) > HEAD_MAX + self._server.limits.body:
            self.abort()

    def pauseProducing(self) -> None:
        """The client does not read fast enough."""
        self._is_full = True

    def resumeProducing(self) -> None:
        """The client has received everything."""
        self._is_full = False
        self._late = self.unsent = 0
        self._mark_most_recently_active()
        if self._phase is HttpPhase.ANSWERED:
            self._go_on()
        elif self._phase is HttpPhase.SENDING and self._body:  # it has none once it is cut off
            self._write_pieces()

    def stopProducing(self) -> None:
        """Do nothing: `connectionLost` follows."""

    # A stream, for the code that writes it.

    def write(self, data: bytes) -> None:
        """Send a part of the answer. A client that reads too slowly is disconnected instead."""
        if self._phase is not HttpPhase.ANSWERING:
            return
        if self._is_full:
            self._late += len(data)
            if self._late > UNSENT_MAX:
                self._server.cut_off(self)
                return
        self._write(data)

    def close(self) -> None:
        """End the answer."""
        if self._phase is HttpPhase.ANSWERING:
            self._hang_up(CLOSE_TIME_MAX)
            self._end_work()

    def _write(self, data: bytes) -> None:
        self.transport.write(data)
        if self._is_full:  # possibly because of this data
            self.unsent += len(data)
            self._server.limit_unsent()

    # The steps of a request.

    def _read(self) -> None:
        """Answer the next request if it is complete."""
        try:
            request = self._next_request()
        except BadRequest as error:
            self._phase = HttpPhase.ANSWERING
            self._send(problem(error.status, str(error)), None)
            return
        if request is None:
            if self._is_idle:
                self._is_idle = False
                self._set_alarm(REQUEST_TIME_MAX)
            return
        self._phase = HttpPhase.ANSWERING
        head, self._head = self._head, None
        assert head is not None
        try:
            answer = self._server.answer(request)
        except Exception:  # noqa: BLE001 - the client gets an answer, the log the traceback
            self._failed(head, Failure())
            return
        if isinstance(answer, HttpAnswer):
            self._send(answer, head)
        else:
            self._await(answer, head)

    def _next_request(self) -> HttpRequest | None:
        """Take the next request out of the buffer. Raises BadRequest."""
        head = self._head
        if head is None:
            self._buffer = self._buffer.removeprefix(b"\r\n")  # as RFC 9112, 2.2 asks
            end = self._buffer.find(b"\r\n\r\n", 0, HEAD_MAX)
            if end < 0:
                check_beginning(self._buffer)
                if len(self._buffer) >= HEAD_MAX:
                    raise BadRequest(400, f"the headers are longer than {HEAD_MAX:,} bytes")
                return None
            head = parse_head(self._buffer[:end], body_max=self._server.limits.body)
            self._head = head
            self._buffer = self._buffer[end + 4 :]
            if "expect" in head.headers and head.length != 0 and not self._buffer:
                self.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        body = self._next_body(head.length)
        if body is None:
            return None
        path, _, query = head.target.partition("?")
        if self._peer is None:
            self._peer = _peer(self.source, self.transport)
        return HttpRequest(head.method, path, query, head.headers, body, self._peer)

    def _next_body(self, length: int | None) -> bytes | None:
        """Take the body out of the buffer; None if it is incomplete. Raises BadRequest."""
        if length is None:
            chunks = self._chunks or ChunkedBody(self._server.limits.body)
            self._buffer = chunks.read(self._buffer)
            self._chunks = None if chunks.is_complete else chunks
            return bytes(chunks.content) if chunks.is_complete else None
        if len(self._buffer) < length:
            return None
        body = self._buffer[:length]
        self._buffer = self._buffer[length:]
        return body

    def _await(self, answer: Awaitable[HttpAnswer], head: Head) -> None:
        self._set_alarm(None)
        running = answer if isinstance(answer, Deferred) else self._server.agent.as_task(answer)
        self._gone = running.cancel
        _ = running.addCallbacks(
            lambda answer: self._send(answer, head), lambda why: self._failed(head, why)
        )

    def _failed(self, head: Head, failure: Failure) -> None:
        is_answering = self._phase is HttpPhase.ANSWERING
        if is_answering or not failure.check(CancelledError):
            self._server.log_failure(head.target, failure)
        if is_answering:
            self._send(problem(500, "this is a bug: see serfd's log"), head)

    def _send(self, answer: HttpAnswer, head: Head | None) -> None:
        """Send the answer; without a `head`, the request was invalid, and the connection ends."""
        self._gone = None
        if self._phase is not HttpPhase.ANSWERING:
            return
        is_persistent = head is not None and head.is_persistent and answer.stream is None
        has_body = head is None or (head.method != "HEAD" and allows_body(answer.code))
        try:
            first = encode_head(answer, is_persistent=is_persistent)
        except ValueError:  # a plugin's header has a line break, or characters outside of Latin-1
            assert head is not None
            self._failed(head, Failure())
            return
        self._is_persistent = is_persistent
        is_long = has_body and answer.stream is None and len(answer.body) > PIECE
        self._write(first)
        if has_body and not is_long:
            self._write(answer.body)
        if self not in self._server.connections:
            return  # the server has disconnected it, because it does not read
        if is_long:
            self._send_long(answer.body)
        elif answer.stream is not None and has_body:
            self._set_alarm(None)
            self._gone = answer.stream(self)
        else:
            self._sent(CLOSE_TIME_MAX)

    def _send_long(self, body: bytes) -> None:
        """Send a body in pieces as the client reads, since a transport copies all that it gets."""
        self._phase = HttpPhase.SENDING
        self._body = body
        self._written = 0
        self._write_pieces()
        # The client is slow, so the rest must wait. Swap the body for the copy that clients share.
        if self._body:
            self._body = self._server.bodies.hold(self, body)
            self._server.limit_unsent()

    def _write_pieces(self) -> None:
        # The system asks for more only when a good part of its buffer is free, so even a client
        # that reads steadily may seem to pause for longer than `CLOSE_TIME_MAX`.
        self._set_alarm(IDLE_TIME_MAX)
        while self._written < len(self._body) and not self._is_full:
            self.transport.write(self._body[self._written : self._written + PIECE])
            self._written += PIECE
        if self._phase is HttpPhase.SENDING and self._written >= len(self._body):
            self._drop_body()
            self._sent(IDLE_TIME_MAX)

    def _drop_body(self) -> None:
        self._body = b""
        self._server.bodies.release(self)

    def _sent(self, close_time_max: float) -> None:
        if self._is_persistent:
            self._answered()
        else:
            self._hang_up(close_time_max)

    def _mark_most_recently_active(self) -> None:
        connections = self._server.connections
        if self in connections:
            del connections[self]  # so that it becomes the last one
            connections[self] = None

    def _answered(self) -> None:
        """Wait for the next request."""
        self._mark_most_recently_active()
        self._is_idle = True
        self._set_alarm(IDLE_TIME_MAX)
        self._phase = HttpPhase.ANSWERED if self._is_full or self._buffer else HttpPhase.READING
        if self._phase is HttpPhase.ANSWERED and not self._is_full:
            self._clock.callLater(0, self._go_on)

    def _go_on(self) -> None:
        """Read requests that the client has sent in the meantime."""
        if self._phase is HttpPhase.ANSWERED and not self._is_full:
            self._phase = HttpPhase.READING
            if self._buffer:
                self.dataReceived(b"")

    def _hang_up(self, close_time_max: float) -> None:
        self._phase = HttpPhase.CLOSED
        self._buffer = b""
        self._set_alarm(close_time_max)
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def _end_work(self) -> None:
        gone, self._gone = self._gone, None
        if gone is not None:
            gone()

    def _set_alarm(self, seconds: float | None) -> None:
        """Close the connection after this time; None: never."""
        alarm = self._alarm
        if seconds is None:
            self._alarm = None
            if alarm is not None and alarm.active():
                alarm.cancel()
        elif alarm is not None and alarm.active():
            alarm.reset(seconds)
        else:
            self._alarm = self._clock.callLater(seconds, self.abort)


def _peer(source: str, transport: Any) -> HttpPeer:
    """Return the client as the system or TLS identifies it."""
    if IUNIXTransport.providedBy(transport):
        return HttpPeer("", *peer_account(transport.getHandle()))  # type: ignore[attr-defined]
    certificate = getattr(transport, "getPeerCertificate", lambda: None)()
    subject = certificate.to_cryptography().subject if certificate is not None else ()
    names = [
        attribute.value for attribute in subject if attribute.oid.dotted_string == _COMMON_NAME
    ]
    return HttpPeer(source, certificate=names[0] if len(names) == 1 else "")
