"""One HTTP client: bodies, pipelines, streams, and clients that do not read."""

import os
import socket
import time
from itertools import pairwise

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IUNIXTransport
from twisted.internet.testing import StringTransport
from zope.interface import implementer

from serfd.system.http.messages import HttpAnswer
from serfd.system.http.server import (
    CLOSE_TIME_MAX,
    HEAD_MAX,
    IDLE_TIME_MAX,
    UNSENT_IN_ALL_MAX,
    UNSENT_MAX,
    HttpServer,
)
from tests.plugins.agents import Idle
from tests.system.http.echo import BODY_MAX, CHUNKED, HELLO, THREE, Client, post


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(1)
    cluster.load(Idle)
    return cluster


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.integers(0, len(THREE)), max_size=5))
def test_requests_are_the_same_however_their_bytes_arrive(cluster, cuts):
    client = Client(cluster)
    places = [0, *sorted(cuts), len(THREE)]
    for start, end in pairwise(places):
        client.send(THREE[start:end])
    assert client.bodies() == [b"/a hello", b"/b ", b"/c " + b"x" * BODY_MAX]


def test_chunks_may_arrive_byte_by_byte(cluster):
    client = Client(cluster)
    for byte in (CHUNKED + HELLO) * 2:
        client.send(bytes([byte]))
    assert client.bodies() == [b"/a hello"] * 2


@pytest.mark.parametrize(
    ("chunks", "status"),
    [
        (b"2\nhe\n", 400), (b"2\r\nhello\r\n", 400), (b"0x2\r\n", 400), (b"-1\r\n", 400),
        (b"2;a\nb\r\n", 400), (b"0\r\nGET / HTTP/1.1\r\n", 400), (b"0" * 9000, 400),
        (b"0\r\n" + b"A: b\r\n" * 3000, 400), (b"ffff\r\n", 413), (b"1\r\nx\r\n" * 1001, 413),
    ],
    ids=lambda value: str(value)[:20],
)  # fmt: skip
def test_malformed_or_endless_chunks_are_refused(cluster, chunks, status):
    client = Client(cluster)
    client.send(CHUNKED + chunks)
    assert client.transport.value().startswith(b"HTTP/1.1 %d " % status)
    assert client.transport.disconnecting


def test_an_answer_has_a_date_and_204_has_neither_length_nor_body(cluster, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 784111777.5)
    client = Client(cluster, lambda request: HttpAnswer(204, "", b"stray"))
    client.send(b"GET / HTTP/1.1\r\n\r\n")
    assert client.transport.value() == (
        b"HTTP/1.1 204 No Content\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n\r\n"
    )


def test_the_next_request_waits_for_the_answer(cluster):
    answers: list[Deferred[HttpAnswer]] = [Deferred(), Deferred()]
    waiting = iter(answers)
    client = Client(cluster, lambda request: next(waiting))
    client.send(post(b"/a", b"") * 2)
    answers[1].callback(HttpAnswer(200, "text/plain", b"second"))
    assert client.bodies() == []
    client.cluster.run(10 * IDLE_TIME_MAX)
    assert not client.transport.disconnected, "it is not the client that is slow"
    answers[0].callback(HttpAnswer(200, "text/plain", b"first"))
    client.cluster.run(0)
    assert client.bodies() == [b"first", b"second"]


def test_a_client_that_sends_on_and_on_without_waiting_is_disconnected(cluster):
    client = Client(cluster, lambda request: Deferred())
    client.send(post(b"/a", b""))
    client.send(b"x" * (HEAD_MAX + BODY_MAX))
    assert not client.transport.disconnected
    client.send(b"x")
    assert client.transport.disconnected


def test_a_client_that_does_not_read_gets_no_further_answers(cluster):
    client = Client(cluster)
    client.connection.pauseProducing()
    client.send(post(b"/a", b"") * 3)
    assert client.bodies() == [b"/a "]
    client.connection.resumeProducing()
    client.cluster.run(0)
    assert client.bodies() == [b"/a "] * 3
    client.connection.pauseProducing()
    client.send(post(b"/b", b""))
    client.cluster.run(IDLE_TIME_MAX)
    assert client.transport.disconnected


def test_a_client_that_expects_100_continue_gets_it(cluster):
    client = Client(cluster)
    request = post(b"/a", b"hello", b"Expect: 100-continue")
    client.send(request[:-5])
    assert client.transport.value() == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(request[-5:])
    assert client.bodies()[-1] == b"/a hello"


@pytest.mark.parametrize("request_text", [b"GET / HTTP/1.0\r\n\r\n", b"nonsense\r\n"])
def test_after_the_last_answer_the_connection_closes_even_if_the_client_does_not_read(
    cluster, request_text
):
    client = Client(cluster)
    client.send(request_text)
    assert b"\r\nConnection: close\r\n" in client.transport.value()
    assert client.transport.disconnecting
    client.cluster.run(CLOSE_TIME_MAX - 1)
    assert not client.transport.disconnected
    client.cluster.run(1)
    assert client.transport.disconnected


def test_a_failed_answer_is_an_error_of_the_plugin(cluster):
    def fail(request):
        raise ZeroDivisionError("requested")

    client = Client(cluster, fail)
    client.send(b"GET /x HTTP/1.1\r\n\r\n")
    assert client.transport.value().startswith(b"HTTP/1.1 500 ")
    assert cluster.stats().last_error == "answering /x: requested"


# Streams


class Streaming(Client):
    """A client whose answer is a stream."""

    def __init__(self, cluster) -> None:
        super().__init__(
            cluster, lambda request: HttpAnswer(200, "text/plain", b"first ", {}, self._begin)
        )
        self.gone = 0

    def _begin(self, stream):
        self.stream = stream

        def gone() -> None:
            self.gone += 1

        return gone


def test_a_stream_is_written_until_it_is_closed(cluster):
    client = Streaming(cluster)
    client.send(b"GET / HTTP/1.1\r\n\r\n")
    client.cluster.run(10 * IDLE_TIME_MAX)
    client.stream.write(b"second")
    assert client.bodies() == [b"first second"]
    assert not client.transport.disconnected
    assert b"Content-Length" not in client.transport.value()
    client.stream.close()
    assert client.transport.disconnecting
    client.stream.write(b"too late")
    assert client.bodies() == [b"first second"]
    assert client.gone == 1


def test_the_writer_of_a_stream_is_notified_when_its_client_disconnects(cluster):
    client = Streaming(cluster)
    client.send(b"GET / HTTP/1.1\r\n\r\n")
    client.connection.connectionLost()
    assert client.gone == 1


def test_head_does_not_begin_a_stream(cluster):
    client = Streaming(cluster)
    client.send(b"HEAD / HTTP/1.1\r\n\r\n")
    assert client.bodies() == [b""]
    assert client.transport.disconnecting
    assert not hasattr(client, "stream")


def test_a_slow_reader_is_disconnected_but_may_take_its_time_for_one_long_record(cluster):
    client = Streaming(cluster)
    client.send(b"GET / HTTP/1.1\r\n\r\n")
    client.stream.write(b"x" * (10 * UNSENT_MAX))
    client.connection.pauseProducing()  # as the transport does within `write`
    client.stream.write(b"x" * UNSENT_MAX)
    client.connection.resumeProducing()
    client.connection.pauseProducing()
    client.stream.write(b"x" * UNSENT_MAX)
    assert not client.transport.disconnected
    client.stream.write(b"x")
    assert client.transport.disconnected


def test_data_that_waits_for_all_clients_together_has_a_limit(cluster):
    size = UNSENT_IN_ALL_MAX // 4

    class Full(StringTransport):
        """A transport whose other end does not read."""

        def write(self, data: bytes) -> None:
            assert self.producer is not None
            self.producer.pauseProducing()

    answers = iter([size, 2 * size, size - 1000, 1000])
    server = HttpServer(
        cluster.plugin().agent, lambda _: HttpAnswer(200, "text/plain", b"x" * next(answers))
    )
    clients = []
    for number in range(4):
        connection = server.buildProtocol(IPv4Address("TCP", f"10.0.0.{number}", 1))
        assert connection is not None
        clients.append(Full())
        connection.makeConnection(clients[-1])
        connection.dataReceived(b"GET / HTTP/1.1\r\n\r\n")
    assert [client.disconnected for client in clients] == [False, True, False, False]


class Buffering(StringTransport):
    """Like Twisted's transports, it pauses its producer when more than 64 KiB wait."""

    def __init__(self, server, request=b"GET / HTTP/1.1\r\n\r\n"):
        super().__init__()
        self.connection = server.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
        self.connection.makeConnection(self)
        self.connection.dataReceived(request)

    def write(self, data: bytes) -> None:
        super().write(data)
        if self.io.tell() > 1 << 16:
            self.producer.pauseProducing()

    def read(self):
        """Yield what the client gets as long as it keeps reading."""
        while data := self.value():
            self.clear()
            self.connection.resumeProducing()
            yield data


@pytest.mark.slow
@pytest.mark.parametrize(("clients", "size"), [(9, UNSENT_IN_ALL_MAX // 8), (1, 65 << 20)])
def test_clients_that_read_get_one_answer_however_long_all_copies_are(cluster, clients, size):
    server = HttpServer(cluster.plugin().agent, lambda _: HttpAnswer(200, "a/b", bytes(size)))
    waiting = [Buffering(server) for _ in range(clients)]
    assert server.bodies.size == size
    for each in waiting:
        assert sum(data.count(0) for data in each.read()) == size
        assert not each.disconnected
    assert server.bodies.size == 0


def test_what_follows_a_long_answer_waits_for_its_end(cluster):
    body = b"".join(b"%d " % number for number in range(50_000))
    server = HttpServer(cluster.plugin().agent, lambda _: HttpAnswer(200, "a/b", body))
    client = Buffering(server, b"GET / HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\nConnection: close\r\n\r\n")
    received = b""
    assert not client.disconnecting
    for _ in range(2):
        received += b"".join(client.read())
        cluster.run(0)
    answers = received.split(b"HTTP/1.1 ")[1:]
    assert [each.partition(b"\r\n\r\n")[2] for each in answers] == [body, body]
    assert client.disconnecting


CLOSING = b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n"


@pytest.mark.parametrize("request_text", [CLOSING, b"GET / HTTP/1.1\r\n\r\n"])
def test_a_slow_download_goes_on_while_it_progresses(cluster, request_text):
    server = HttpServer(cluster.plugin().agent, lambda _: HttpAnswer(200, "a/b", bytes(400_000)))
    client = Buffering(server, request_text)
    received = 0
    while client.value():
        cluster.run(IDLE_TIME_MAX - 1)
        assert not client.disconnected
        received += next(client.read()).count(0)
    assert received == 400_000


@pytest.mark.parametrize("size", [50_000, 400_000])
def test_a_download_that_stalls_is_given_up(cluster, size):
    server = HttpServer(cluster.plugin().agent, lambda _: HttpAnswer(200, "a/b", bytes(size)))
    client = Buffering(server, CLOSING)
    cluster.run(IDLE_TIME_MAX + 1)
    assert client.disconnected


@pytest.mark.slow
def test_a_long_answer_that_is_not_read_is_given_up_and_makes_room(cluster):
    sizes = iter([UNSENT_IN_ALL_MAX - 1000, UNSENT_IN_ALL_MAX // 2])
    server = HttpServer(
        cluster.plugin().agent, lambda _: HttpAnswer(200, "a/b", bytes(next(sizes)))
    )
    first = Buffering(server)
    cluster.run(IDLE_TIME_MAX + 1)
    assert first.disconnected
    first.connection.connectionLost()
    assert not Buffering(server).disconnected


@implementer(IUNIXTransport)
class UnixTransport(StringTransport):  # type: ignore[misc]  # the methods that serfd calls
    def __init__(self, end: socket.socket) -> None:
        super().__init__()
        self._end = end

    def getHandle(self) -> socket.socket:
        return self._end


def test_the_system_identifies_the_user_of_a_unix_socket(cluster):
    client = Client(cluster)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        connection = client.connection
        connection.transport = UnixTransport(ours)
        client.send(b"GET / HTTP/1.1\r\n\r\n")
    (request,) = client.requests
    assert (request.peer.host, request.peer.uid) == ("", os.geteuid())
    assert {os.getegid(), *os.getgroups()} == request.peer.groups
