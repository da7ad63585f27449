"""HTTP/1.1 as bytes: requests, which are parsed strictly, and the heads of answers.

A request that two programs could read differently is refused (RFC 9112, section 11.2): it has one
length, and its lines end in CRLF.

Why no library: twisted.web loads OpenSSL, which takes 4.5 MB of memory. h11 takes 16 µs instead of
2.5 to parse a request, which would make a small answer 14 % dearer. It also accepts lines that end
in LF, and a request with two lengths, so most of these checks would be needed anyway.
"""

import re
import time
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple
from wsgiref.handlers import format_date_time

from serfd.system.http.messages import BadRequest, HttpAnswer, allows_body, reason

CHUNK_EXTRAS_MAX: Final = 8192
"""Bytes of all chunk extensions and trailers of a request."""

_TOKEN = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
_REQUEST_LINE = re.compile(rb"(" + _TOKEN + rb") ([!-~\x80-\xff]+) HTTP/1\.([01])")
_HEADER = re.compile(rb"(" + _TOKEN + rb"):[ \t]*([^\x00-\x08\x0a-\x1f\x7f]*)")
_ABSOLUTE = re.compile(rb"(?i:https?)://([^/?#@]+)(?:/|(?=\?)|$)(.*)")
_CHUNK = re.compile(rb"([0-9A-Fa-f]{1,16})([ \t]*;[^\x00-\x08\x0a-\x1f\x7f]*)?")
_BARE_LF = re.compile(rb"(?<!\r)\n")
_ONLY_ONCE = frozenset({"authorization", "content-length", "content-type", "host", "origin"})
_date = lru_cache(maxsize=1)(format_date_time)


class Head(NamedTuple):
    """A request without its body."""

    method: str
    target: str
    headers: Mapping[str, str]
    length: int | None
    """The size of the body; None if it comes in chunks."""
    is_persistent: bool
    """Whether the client may send another request on the connection."""


def check_beginning(data: bytes) -> None:
    """Raise BadRequest if these first bytes of a request cannot become a valid one."""
    if _BARE_LF.search(data):
        raise BadRequest(400, "a line ends in LF instead of CRLF")
    line, found, _ = data.partition(b"\r\n")
    if found and not _REQUEST_LINE.fullmatch(line):
        raise BadRequest(400, "the first line is not a request line of HTTP/1.1")


def parse_head(data: bytes, *, body_max: int) -> Head:
    """Parse the request line and the headers, without the empty line.

    Raises BadRequest, also if the body would be longer than `body_max`.
    """
    first, *lines = data.split(b"\r\n")
    found = _REQUEST_LINE.fullmatch(first)
    if found is None:
        raise BadRequest(400, "the first line is not a request line of HTTP/1.1")
    method, target, minor = found.groups()
    headers: dict[str, str] = {}
    for line in lines:
        header = _HEADER.fullmatch(line)
        if header is None:
            raise BadRequest(400, "a header is malformed")
        name = header[1].decode().lower()
        value = header[2].rstrip(b" \t").decode("latin-1")
        if name not in headers:
            headers[name] = value
        elif name in _ONLY_ONCE:
            raise BadRequest(400, f"there are two headers {name!r}")
        else:
            headers[name] += ("; " if name == "cookie" else ", ") + value
    if not target.startswith(b"/"):
        absolute = _ABSOLUTE.fullmatch(target)
        if absolute is None:
            raise BadRequest(400, "the target in the request line is neither a path nor a URL")
        # The URL's host replaces the header: RFC 9112, 3.2.2.
        headers["host"] = absolute[1].decode("latin-1")
        target = b"/" + absolute[2]
    if minor == b"0" and "transfer-encoding" in headers:
        raise BadRequest(400, "HTTP/1.0 has no Transfer-Encoding")
    options = headers.get("connection", "").lower()
    return Head(
        method.decode(),
        target.decode("latin-1"),
        headers,
        _length(headers, body_max),
        is_persistent=minor == b"1" and "close" not in options,
    )


def _length(headers: Mapping[str, str], body_max: int) -> int | None:
    """Return the size of a request's body, or None if it is chunked. Raises BadRequest."""
    length = headers.get("content-length", "0")
    if "transfer-encoding" in headers:
        if "content-length" in headers:
            raise BadRequest(400, "there are both Transfer-Encoding and Content-Length")
        *others, last = headers["transfer-encoding"].lower().split(",")
        if last.strip(" \t") != "chunked":
            raise BadRequest(400, "Transfer-Encoding does not end in chunked")
        if others:
            raise BadRequest(501, "the only supported Transfer-Encoding is chunked")
        return None
    if not (length.isascii() and length.isdigit() and len(length) < 20):
        raise BadRequest(400, "Content-Length is not a number")
    _check_size(int(length), body_max)
    return int(length)


def _check_size(size: int, body_max: int) -> None:
    if size > body_max:
        if not body_max:
            raise BadRequest(413, "a request here must not have a body")
        raise BadRequest(413, f"the body is longer than {body_max:,} bytes")


class ChunkedBody:
    """Collects a body that comes in chunks; extensions and trailers are ignored. RFC 9112, 7.1."""

    def __init__(self, body_max: int) -> None:
        self.content = bytearray()
        self.is_complete = False
        self._body_max = body_max
        self._size: int | None = None
        """That of the chunk to read; None before its first line, 0 among the trailers."""
        self._extras = 0
        """The bytes of chunk extensions and trailers so far."""

    def read(self, data: bytes) -> bytes:
        """Consume what is complete at the start of `data`; return the rest. Raises BadRequest."""
        start = 0
        while not self.is_complete:
            if self._size:
                end = start + self._size
                if len(data) < end + 2:
                    break
                if not data.startswith(b"\r\n", end):
                    raise BadRequest(400, "a chunk is longer than its size says")
                self.content += data[start:end]
                self._size = None
            elif (end := data.find(b"\r\n", start)) >= 0:
                self._line_received(data[start:end])
            elif len(data) - start > CHUNK_EXTRAS_MAX or data.find(b"\n", start) >= 0:
                raise BadRequest(400, "a line between chunks does not end in CRLF")
            else:
                break
            start = end + 2
        return data[start:]

    def _line_received(self, line: bytes) -> None:
        if self._size is None:
            chunk = _CHUNK.fullmatch(line)
            if chunk is None:
                raise BadRequest(400, "the size of a chunk is not a hexadecimal number")
            self._size = int(chunk[1], 16)
            _check_size(len(self.content) + self._size, self._body_max)
            self._extras += len(chunk[2] or b"")
        elif not line:
            self.is_complete = True
        elif _HEADER.fullmatch(line):
            self._extras += len(line)
        else:
            raise BadRequest(400, "a trailer is malformed")
        if self._extras > CHUNK_EXTRAS_MAX:
            raise BadRequest(400, f"extensions and trailers exceed {CHUNK_EXTRAS_MAX:,} bytes")


def encode_head(answer: HttpAnswer, *, is_persistent: bool) -> bytes:
    """Return the status line and the headers. Raises ValueError if a header has a line break."""
    lines = [f"HTTP/1.1 {answer.code} {reason(answer.code)}"]
    if answer.content_type:
        lines.append(f"Content-Type: {answer.content_type}")
    if answer.stream is None and allows_body(answer.code):
        lines.append(f"Content-Length: {len(answer.body)}")
    lines += [f"{name}: {value}" for name, value in answer.headers.items()]
    if "Date" not in answer.headers and "date" not in answer.headers:
        lines.append(f"Date: {_date(int(time.time()))}")  # noqa: TID251 - not a duration
    if not is_persistent:
        lines.append("Connection: close")
    text = "\r\n".join((*lines, "\r\n"))
    if text.count("\n") != len(lines) + 1 or text.count("\r") != len(lines) + 1:
        raise ValueError("a header of the answer contains a line break")
    return text.encode("latin-1")
