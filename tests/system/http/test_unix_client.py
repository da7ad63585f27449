"""`UnixHttp`, against a server that is a list of bytes."""

import errno

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure

from serfd.hooks import UnixHttp

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


class Exchange:
    """A request whose outcomes are noted: the status, each part of the body, an error."""

    def __init__(self, size_max=None):
        self.reactor, self.noted = MemoryReactorClock(), []
        self.running = Deferred.fromCoroutine(self._run(size_max))
        self.running.addErrback(lambda failure: self.noted.append(failure.value))
        self.factory = self.reactor.unixClients[0][1]

    def accept(self, *parts):
        self.transport = StringTransport()
        self.transport.dataBuffer = b""
        self.protocol = self.factory.buildProtocol(None)
        self.protocol.makeConnection(self.transport)
        self.reactor.advance(0)
        for part in parts:
            self.protocol.dataReceived(part)
        return self

    async def _run(self, size_max):
        response = await UnixHttp(self.reactor, "/run/mock.sock").get("/events?all=1")
        self.noted.append(response.status)
        while data := await (response.read_all(size_max) if size_max else response.read()):
            self.noted.append(data)
        self.noted.append("end")


def test_each_part_of_a_body_is_returned_when_it_arrives():
    exchange = Exchange().accept(CHUNKED, b"3\r\none\r\n")
    assert exchange.transport.value().startswith(b"GET /events?all=1 HTTP/1.1\r\nHost: localhost")
    assert exchange.noted == [200, b"one"]
    exchange.protocol.dataReceived(b"3\r\ntwo\r\n0\r\n\r\n")
    assert exchange.noted == [200, b"one", b"two", "end"]


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        (b"SSH-2.0\r\n\r\n", "the response is not valid HTTP"),
        (b"HTTP/1.1 2", "the connection was closed"),
        (CHUNKED + b"3\r\non", "the connection was closed"),
        (CHUNKED + b"5\r\nthree\r\n", "the response is longer than 4 bytes"),
    ],
)
def test_a_bad_response_is_an_os_error(sent, why):
    exchange = Exchange(size_max=4).accept(sent)
    exchange.protocol.connectionLost()
    assert isinstance(exchange.noted[-1], OSError)
    assert str(exchange.noted[-1]) == why


def test_a_socket_that_cannot_be_opened_is_the_error_of_the_system():
    exchange = Exchange()
    exchange.factory.clientConnectionFailed(None, Failure(ConnectError(errno.EACCES, "denied")))
    exchange.reactor.advance(0)
    assert isinstance(exchange.noted[0], PermissionError)


def test_a_cancelled_request_closes_its_connection():
    exchange = Exchange().accept()
    exchange.running.cancel()
    assert isinstance(exchange.noted[0], CancelledError)
    assert exchange.transport.disconnecting
