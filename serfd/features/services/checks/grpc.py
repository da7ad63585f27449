"""gRPC checks: one call of `grpc.health.v1.Health/Check`, on a connection of its own.

The library h2 speaks HTTP/2, and does no I/O. The two messages have one field each, so they need no
library for Protocol Buffers. Only a node with such a check imports this module.
"""

import struct
from collections.abc import Iterator
from itertools import chain, islice
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error

from serfd.features.services.checks.verdict import Finding, Health
from serfd.system.net.dial import AnyStream, TlsStream

RECEIVED_MAX = 32_768
"""Bytes that the server of a gRPC check may send."""

_STREAM = 1
_PREFIX = struct.Struct("!?I")
"""Before each message: whether it is compressed, and its length."""
_NUMBER = 0
_BYTES = 2
"""Types of fields in Protocol Buffers."""
_FIXED_SIZES = {1: 8, 5: 4}
"""The other types, each with its bytes."""
_STATUSES = {0: "UNKNOWN", 1: "SERVING", 2: "NOT_SERVING", 3: "SERVICE_UNKNOWN"}
_CAUSES = {
    "5": "the server does not know this service",
    "12": "the server lacks the service grpc.health.v1.Health",
}
"""By `grpc-status`: NOT_FOUND and UNIMPLEMENTED."""


async def ask(stream: AnyStream, authority: str, service: str) -> Finding:
    """Ask for the health of a service, or without one of the whole server. Raises OSError."""
    call = HealthCall("https" if isinstance(stream, TlsStream) else "http", authority, service)
    finding = None
    while finding is None:
        stream.write(call.connection.data_to_send())
        finding = call.received(await stream.read())
    stream.write(call.connection.data_to_send())
    return finding


class HealthCall:
    """One call, without I/O."""

    def __init__(self, scheme: str, authority: str, service: str) -> None:
        self._received = 0
        self._headers: dict[str, str] = {}
        """With the trailers."""
        self._body = b""
        self.connection = H2Connection(H2Configuration(header_encoding="latin-1"))
        """Holds the bytes that the server has not been sent yet."""
        self.connection.initiate_connection()
        headers = {
            ":method": "POST",
            ":scheme": scheme,
            ":authority": authority,
            ":path": "/grpc.health.v1.Health/Check",
            "content-type": "application/grpc",
            "te": "trailers",
            "user-agent": "serfd",
        }
        self.connection.send_headers(_STREAM, list(headers.items()))
        self.connection.send_data(_STREAM, _request(service), end_stream=True)

    def received(self, data: bytes) -> Finding | None:
        """Return the finding once there is one. No data means that the connection has ended."""
        is_first = self._received == 0
        self._received += len(data)
        if not data:
            return _critical("no answer: the connection was closed; is `tls` as the server needs?")
        if is_first and data.startswith(b"HTTP/1"):
            return _critical("no answer: it is HTTP/1, not gRPC")
        if self._received > RECEIVED_MAX:
            return _critical(f"the answer is longer than {RECEIVED_MAX:,} bytes")
        try:
            for event in self.connection.receive_data(data):
                finding = self._happened(event)
                if finding is not None:
                    self.connection.close_connection()
                    return finding
        except H2Error as error:
            return _critical(f"no answer: it is not valid HTTP/2: {error}")
        return None

    def _happened(self, event: events.Event) -> Finding | None:
        if isinstance(event, events.ResponseReceived | events.TrailersReceived):
            self._headers |= {str(name): str(value) for name, value in event.headers}
        elif isinstance(event, events.DataReceived):
            self._body += event.data
        elif isinstance(event, events.StreamEnded) and event.stream_id == _STREAM:
            return self._judge()
        elif isinstance(event, events.StreamReset | events.ConnectionTerminated):
            return _critical("no answer: the server has refused the call")
        return None

    def _judge(self) -> Finding:
        code = self._headers.get("grpc-status")
        if code is None:
            return _critical(f"HTTP status {self._headers.get(':status')}, but it is not gRPC")
        if code != "0":
            cause = _CAUSES.get(code) or unquote(self._headers.get("grpc-message", "no message"))
            return _critical(f"gRPC status {code}: {cause}")
        try:
            status = _status_in(self._body)
        except ValueError, struct.error:
            return _critical("the answer is not a HealthCheckResponse")
        name = _STATUSES.get(status, f"serving status {status}")
        return Finding(Health.PASSING if name == "SERVING" else Health.CRITICAL, name)


def _critical(note: str) -> Finding:
    return Finding(Health.CRITICAL, note)


def _request(service: str) -> bytes:
    """Return a HealthCheckRequest, whose field 1 is the service."""
    name = service.encode()
    message = _varint(1 << 3 | _BYTES) + _varint(len(name)) + name if name else b""
    is_compressed = False
    return _PREFIX.pack(is_compressed, len(message)) + message


def _varint(number: int) -> bytes:
    rest, lowest = divmod(number, 128)
    return bytes([lowest | 128]) + _varint(rest) if rest else bytes([lowest])


def _status_in(body: bytes) -> int:
    """Return field 1 of a HealthCheckResponse; fields of later versions are skipped."""
    is_compressed, length = _PREFIX.unpack_from(body)
    if is_compressed or len(body) != _PREFIX.size + length:
        raise ValueError
    status = 0
    unread = iter(body[_PREFIX.size :])
    for first in unread:
        field, kind = divmod(_read_varint(chain([first], unread)), 8)
        if kind == _NUMBER:
            number = _read_varint(unread)
            status = number if field == 1 else status
            continue
        size = _read_varint(unread) if kind == _BYTES else _FIXED_SIZES.get(kind)
        if size is None or size > length or len(bytes(islice(unread, size))) < size:
            raise ValueError
    return status


def _read_varint(unread: Iterator[int]) -> int:
    """Return the next number, which has at most ten bytes."""
    number = 0
    for shift, byte in zip(range(0, 70, 7), unread, strict=False):
        number |= (byte & 127) << shift
        if byte < 128:
            return number
    raise ValueError
