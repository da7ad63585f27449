"""HTTP requests and answers as values, as plugins see them."""

import json
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple, Protocol

JSON: Final = "application/json"
PROBLEM: Final = "application/problem+json"
TEXT: Final = "text/plain; charset=utf-8"

_REASONS: Final = {status.value: status.phrase for status in HTTPStatus}


class BadRequest(Exception):
    """A request that is refused with this status; the connection is closed."""

    def __init__(self, status: int, why: str) -> None:
        super().__init__(why)
        self.status = status


class HttpPeer(NamedTuple):
    """The program that sends requests, as identified by the system or its certificate."""

    host: str
    """Its IP address; empty if it uses a unix socket."""
    uid: int | None = None
    """With a unix socket: the number of its user."""
    groups: frozenset[int] = frozenset()
    """The numbers of that user's groups."""
    certificate: str = ""
    """The common name in its certificate, which the configured authority has signed."""


class HttpRequest(NamedTuple):
    """A request."""

    method: str
    path: str
    """As it was sent, still percent-encoded."""
    query: str
    """The part after the `?`, or empty."""
    headers: Mapping[str, str]
    """By name in lower case."""
    body: bytes = b""
    peer: HttpPeer = HttpPeer("")
    user: str = ""
    """The client's name if the plugin `http` knows it: that of a token, a user or a certificate."""


class HttpStream(Protocol):
    """The body of an answer that is written little by little."""

    def write(self, data: bytes) -> None:
        """Send data. A client that reads too slowly is disconnected instead."""

    def close(self) -> None:
        """End the answer."""


class HttpAnswer(NamedTuple):
    """The answer to a request."""

    code: int
    content_type: str
    body: bytes
    headers: Mapping[str, str] = {}
    stream: Callable[[HttpStream], Callable[[], object]] | None = None
    """Writes the rest after `body`. It returns a function that is called when the stream has ended,
    because the client is gone or the stream was closed."""


def allows_body(code: int) -> bool:
    """Whether an answer with this status may have a body."""
    return code not in (204, 304)


def problem(
    code: int, detail: str, *, hint: str = "", headers: Mapping[str, str] = {}
) -> HttpAnswer:
    """Return an error as RFC 9457 describes it; `hint` says how to solve it."""
    fields = {"title": reason(code), "status": code, "detail": detail}
    if hint:
        fields["hint"] = hint
    return HttpAnswer(code, PROBLEM, json.dumps(fields).encode() + b"\n", headers)


def reason(code: int) -> str:
    """Return the standard phrase for a status."""
    return _REASONS.get(code, "")
