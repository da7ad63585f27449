"""A real receiver of webhooks, on loopback."""

import json
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from typing import Any, NamedTuple

import pytest


class Request(NamedTuple):
    path: str
    headers: Message
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Receiver(ThreadingHTTPServer):
    """Accepts every post, or sends the configured answers."""

    daemon_threads = True

    def __init__(self, host: str = "127.0.0.1") -> None:
        super().__init__((host, 0), _Handler)
        self.requests: list[Request] = []
        self.answers: list[tuple[int, Mapping[str, str]]] = []
        """Status and headers of the next answers."""
        self.answer: tuple[int, Mapping[str, str]] = (204, {})
        """Status and headers of all later answers."""
        self.refuses: Callable[[Any], bool] = lambda post: False
        """Chooses posts that get `refusal` and are not recorded."""
        self.refusal: tuple[int, Mapping[str, str]] = (503, {})

    def server_bind(self) -> None:
        """Bind without looking up the host's name, as `HTTPServer` would."""
        TCPServer.server_bind(self)

    @property
    def address(self) -> str:
        return f"{self.server_address[0]}:{self.server_address[1]}"

    def posts(self) -> list[Any]:
        """Return the bodies of the requests since the last call."""
        seen, self.requests = self.requests, []
        return [request.json for request in seen]

    def post(self) -> Any:
        """Return the body of the only request since the last call."""
        (one,) = self.posts()
        return one

    def plug_in(self) -> None:
        """Accept connections."""
        self.server_activate()
        self._thread = threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True)
        self._thread.start()

    def unplug(self) -> None:
        """Refuse connections, but keep the port."""
        self.stop()
        self.socket.close()
        self.socket = socket.socket()
        self.server_bind()

    def stop(self) -> None:
        if self._thread.is_alive():
            self.shutdown()
            self._thread.join()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore clients that reject a certificate, as some tests expect."""


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        server = self.server
        if server.refuses(json.loads(body)):
            status, headers = server.refusal
        else:
            server.requests.append(Request(self.path, self.headers, body))
            status, headers = server.answers.pop(0) if server.answers else server.answer
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *args: object) -> None:
        """Log nothing."""


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        server.plug_in()
        yield server
        server.stop()
