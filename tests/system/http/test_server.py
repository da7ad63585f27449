"""`serfd.hooks.HttpServer`; its limits are tested with the plugin `metrics`, which uses them."""

import subprocess
import sys

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.testing import StringTransport

from serfd.system.http.messages import HttpAnswer
from serfd.system.http.server import PIECE, HttpConnection, HttpLimits, HttpServer, pages
from tests.plugins.agents import agent_in


def connect(server: HttpServer) -> tuple[HttpConnection, StringTransport]:
    transport = StringTransport()
    connection = server.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
    assert connection is not None
    connection.makeConnection(transport)
    return connection, transport


def test_a_page_is_answered_with_its_code_type_and_headers_and_no_others(serf_cluster) -> None:
    async def page() -> HttpAnswer:
        return HttpAnswer(202, "text/x-test", b"well", {"X-More": "1"})

    cluster = serf_cluster(1)
    connection, transport = connect(HttpServer(agent_in(cluster), pages({"/x": page})))
    connection.dataReceived(b"GET /x HTTP/1.1\r\n\r\n")
    head, _, body = transport.value().partition(b"\r\n\r\n")
    status, *headers = head.split(b"\r\n")
    assert status == b"HTTP/1.1 202 Accepted"
    assert headers.pop().startswith(b"Date: ")
    assert sorted(headers) == [b"Content-Length: 4", b"Content-Type: text/x-test", b"X-More: 1"]
    assert body == b"well"


def test_a_page_is_cancelled_when_its_client_disconnects(serf_cluster) -> None:
    waiting: Deferred[HttpAnswer] = Deferred()
    cancelled: list[str] = []

    async def page() -> HttpAnswer:
        try:
            return await waiting
        except CancelledError:
            cancelled.append("/x")
            raise

    cluster = serf_cluster(1)
    connection, _ = connect(HttpServer(agent_in(cluster), pages({"/x": page})))
    connection.dataReceived(b"GET /x HTTP/1.1\r\n\r\n")
    assert not cancelled
    connection.connectionLost()
    assert cancelled == ["/x"]
    assert cluster.stats().errors == 0


@pytest.fixture
def server_for_two(serf_cluster) -> HttpServer:
    by_path = {
        "/long": lambda: HttpAnswer(200, "text/plain", b"x" * 4 * PIECE),
        "/short": lambda: HttpAnswer(200, "text/plain", b"x"),
    }
    return HttpServer(agent_in(serf_cluster(1)), pages(by_path), HttpLimits(connections=2))


def begin_download(server: HttpServer) -> HttpConnection:
    """Ask for a long answer, over a transport that each write fills."""
    connection, transport = connect(server)
    transport.write = lambda data: connection.pauseProducing()  # type: ignore[method-assign]
    connection.dataReceived(b"GET /long HTTP/1.1\r\n\r\n")
    return connection


def test_an_idle_client_makes_room_before_one_that_downloads(server_for_two) -> None:
    download = begin_download(server_for_two)
    idle, _ = connect(server_for_two)
    idle.dataReceived(b"GET /short HTTP/1.1\r\n\r\n")
    new, _ = connect(server_for_two)
    assert list(server_for_two.connections) == [download, new]


@pytest.mark.parametrize("has_read", [True, False])
def test_a_download_outlasts_a_client_without_a_request_only_if_it_goes_on(
    server_for_two, has_read
) -> None:
    download = begin_download(server_for_two)
    without_request, _ = connect(server_for_two)
    if has_read:
        download.resumeProducing()
    new, _ = connect(server_for_two)
    assert list(server_for_two.connections) == [download if has_read else without_request, new]


def test_an_idle_server_has_no_timer(serf_cluster) -> None:
    cluster = serf_cluster(1)
    agent = agent_in(cluster)
    timers = agent.reactor.getDelayedCalls()
    server = HttpServer(agent, pages({}))
    server.doStart()
    assert agent.reactor.getDelayedCalls() == timers
    server.doStop()


@pytest.mark.slow
def test_a_server_does_not_need_twisted_web() -> None:
    program = (
        "import sys, serfd.hooks\n"
        "assert 'serfd.system.http.server' not in sys.modules\n"
        "from serfd.hooks import HttpServer\n"
        "assert 'twisted.web' not in sys.modules\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
