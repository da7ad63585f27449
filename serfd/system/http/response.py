"""`ResponseReader`: reads an HTTP response as tolerantly as curl does.

Health endpoints and receivers of webhooks are often a line of shell behind nc or inetd, whose
output strict parsers such as h11 refuse. Tolerance is safe here: a connection carries one response,
and nothing is forwarded. So lines may end in LF, lines that are no headers are skipped, and the end
of the connection may end the headers. A body that is shorter than announced is still an error.
"""

import math
import re
from collections.abc import Generator, Mapping
from typing import NamedTuple, TypeAlias, TypeVar

HEAD_MAX = 307_200
"""The most bytes of a response's status line, headers and lines between chunks, as in curl."""
LINES_MAX = 5000
"""The most lines of a response's headers, including those of interim responses and trailers."""
CHUNKS_MAX = 2048
"""The most chunks of a body that are parsed; a body with more ends there."""

_START_SIZE = len("HTTP/2 200")
_STATUS = re.compile(r"\s*HTTP/[0-9](?:\.[0-9])?\s+([0-9]{3})(?![0-9])(.*)", re.IGNORECASE)
_LENGTH = re.compile(r"\+?([0-9]{1,18})(?![0-9])")
_CHUNK_SIZE = re.compile(r"([0-9A-Fa-f]{1,20})(?:[ \t;].*)?")

T = TypeVar("T")
_Reading: TypeAlias = Generator[None, None, T]
"""A step that yields whenever it needs more bytes."""


class BadResponse(OSError):
    """The server has not sent a complete HTTP response."""


class Response(NamedTuple):
    """A final response."""

    status: int
    reason: str
    headers: Mapping[str, str]
    """The response's headers, by their names in lower case."""
    body: bytes


class ResponseReader:
    """Reads one response, and at most `body_max` bytes of its body."""

    def __init__(self, body_max: int) -> None:
        self._body_max = body_max
        self._unread = bytearray()
        self._is_closed = False
        self._line_bytes = self._header_lines = 0
        self._status = 0
        self.head: Response | None = None
        """The response without its body, once that much has arrived."""
        self.bytes_left = 0.0
        """Of a body beyond the limits, how many bytes have yet to arrive; infinite if unknown."""
        self._reading = self._response()

    def received(self, data: bytes) -> Response | None:
        """Return the response once it is complete. No data means that the connection has ended.

        Raises BadResponse.
        """
        self._unread += data
        self._is_closed = not data
        try:
            next(self._reading)
        except StopIteration as end:
            response: Response = end.value
            return response
        return None

    def _response(self) -> _Reading[Response]:
        while True:
            reason = yield from self._status_line()
            headers = yield from self._headers()
            is_interim = 100 <= self._status < 200 and self._status != 101
            if not is_interim:
                break
        self.head = Response(self._status, reason, headers, b"")
        if self._body_max and self._status not in (101, 204, 304):
            body = yield from self._body(headers)
            return self.head._replace(body=body)
        return self.head

    def _status_line(self) -> _Reading[str]:
        """Note the status, and return its reason."""
        # A server of another protocol may never send a line end.
        while len(self._unread) < _START_SIZE and not self._is_closed:
            yield
        if not self._unread:
            why = "only interim responses" if self._status else "the connection was closed"
            raise BadResponse(f"no answer: {why}")
        found = None
        if b"HTTP/" in self._unread[:_START_SIZE].upper():
            found = _STATUS.fullmatch((yield from self._header_line()))
        if found is None:
            raise BadResponse("no answer: it is not HTTP")
        self._status = int(found[1])
        return found[2].strip()

    def _headers(self) -> _Reading[dict[str, str]]:
        """Return the headers; of several with one name, the last."""
        headers: dict[str, str] = {}
        name = ""
        while line := (yield from self._header_line()):
            if line[0] in " \t" and name in headers:
                headers[name] = f"{headers[name]} {line.strip()}".strip()
                continue
            name, colon, value = line.partition(":")
            name = name.lower()
            if colon:
                headers[name] = value.strip(" \t")
        return headers

    def _body(self, headers: Mapping[str, str]) -> _Reading[bytes]:
        if "chunked" in headers.get("transfer-encoding", "").lower():
            return (yield from self._chunks())
        if length := _LENGTH.match(headers.get("content-length", "")):
            body = yield from self._exactly(min(int(length[1]), self._body_max))
            self.bytes_left = max(0, int(length[1]) - len(body) - len(self._unread))
            return body
        while len(self._unread) < self._body_max and not self._is_closed:
            yield
        self.bytes_left = 0 if self._is_closed else math.inf
        return bytes(self._unread[: self._body_max])

    def _chunks(self) -> _Reading[bytes]:
        body = bytearray()
        for _ in range(CHUNKS_MAX):
            line = yield from self._line()
            if line is None:
                raise self._bad_body("truncated")
            found = _CHUNK_SIZE.fullmatch(line)
            if found is None:
                raise self._bad_body("malformed")
            size = int(found[1], 16)
            if size == 0:
                yield from self._headers()  # the trailers
                return bytes(body)
            body += yield from self._exactly(min(size, self._body_max - len(body)))
            if len(body) == self._body_max:
                break
            if (yield from self._line()):
                raise self._bad_body("malformed")
        self.bytes_left = math.inf
        return bytes(body)

    def _header_line(self) -> _Reading[str]:
        """Return the next line; an empty one after the end of the connection."""
        self._header_lines += 1
        if self._header_lines > LINES_MAX:
            raise BadResponse(f"the response's headers have more than {LINES_MAX:,} lines")
        return (yield from self._line()) or ""

    def _line(self) -> _Reading[str | None]:
        """Return the next line without its end; None after the end of the connection."""
        while True:
            size = self._unread.find(b"\n") + 1
            if self._line_bytes + (size or len(self._unread)) > HEAD_MAX:
                raise BadResponse(f"the response's headers are longer than {HEAD_MAX:,} bytes")
            if size or self._is_closed:
                break
            yield
        line = self._take(size or len(self._unread))
        self._line_bytes += len(line)
        return line.decode("latin-1").strip("\r\n") if line else None

    def _exactly(self, size: int) -> _Reading[bytes]:
        while len(self._unread) < size:
            if self._is_closed:
                raise self._bad_body("truncated")
            yield
        return self._take(size)

    def _take(self, size: int) -> bytes:
        taken = bytes(self._unread[:size])
        del self._unread[:size]
        return taken

    def _bad_body(self, how: str) -> BadResponse:
        return BadResponse(f"status {self._status}, but the body is {how}")
