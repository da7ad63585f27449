"""Servers on loopback, and a fixture that runs a health check against them."""

import os
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from random import Random
from socket import AF_INET, SOCK_STREAM, socket
from typing import Any

import pytest
from twisted.internet.process import reapAllProcesses

from serfd.config.checks import CheckSettings
from serfd.features.services.checks.check import Check
from serfd.system.subprocesses.process import run_process
from tests.reactors import LIMIT
from tests.threads import threads_on

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nfine"


class Machine:
    """What a check needs of the world: a real reactor, real programs, and chance."""

    def __init__(self, reactor) -> None:
        self.reactor = reactor
        self.random = Random(1)
        self.in_thread = threads_on(reactor)

    def run(self, argv, **options):
        return run_process(self.reactor, argv, env=os.environ, **options)


@pytest.fixture
def run(reactor, run_until):
    """Return a function that runs a check once."""
    found: list[Any] = []

    def is_over():
        reapAllProcesses()
        return found

    def run(timeout=30.0, **settings):
        found.clear()
        agent = Machine(reactor)
        check = Check(agent, CheckSettings(**settings), timeout, {})
        _ = check.run().addBoth(found.append)
        run_until(is_over)
        reactor.iterate(0)  # closes the connection, for whose end the server waits
        return found[0]

    return run


@contextmanager
def server(*answers: bytes, tls: ssl.SSLContext | None = None) -> Iterator[str]:
    """Answer the first request with these bytes, each written by itself; yield the address."""

    def serve() -> None:
        try:
            connection, _ = listener.accept()
            connection.settimeout(LIMIT)
            with connection if tls is None else tls.wrap_socket(connection, server_side=True) as c:
                c.recv(4096)
                for answer in answers:
                    c.sendall(answer)
                    if len(answer) == 1 and is_over.wait(0.05):
                        return
                if not answers:
                    is_over.wait()
        except OSError:
            pass  # the client has closed the connection

    is_over = threading.Event()
    with socket(AF_INET, SOCK_STREAM) as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            is_over.set()
            thread.join()


@contextmanager
def site():
    """Yield the URL and the requests of a server that answers `/STATUS?LOCATION` as it says."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            requests.append((self.command, self.headers, body))
            status, _, location = self.path[1:].partition("?")
            self.send_response_only(int(status))
            self.send_header("LOCATION", location or self.path)
            self.end_headers()

        do_POST = do_GET

    with HTTPServer(("127.0.0.1", 0), Handler) as served:
        threading.Thread(target=served.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{served.server_port}", requests
        finally:
            served.shutdown()
