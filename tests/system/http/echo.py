"""A client of an HTTP server that echoes requests, and requests to send."""

from twisted.internet.address import IPv4Address
from twisted.internet.testing import StringTransport

from serfd.system.http.messages import HttpAnswer, HttpRequest
from serfd.system.http.server import HttpLimits, HttpServer
from serfd.testing import SerfCluster

BODY_MAX = 1000


class Client:
    """A client of a server that echoes requests."""

    def __init__(self, cluster: SerfCluster, answer=None) -> None:
        """`cluster` has the plugin `Idle`, whose agent the server uses."""
        self.cluster = cluster
        self.requests: list[HttpRequest] = []
        server = HttpServer(cluster.plugin().agent, answer or self._echo, HttpLimits(body=BODY_MAX))
        self.transport = StringTransport()
        connection = server.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
        assert connection is not None
        self.connection = connection
        self.connection.makeConnection(self.transport)

    def _echo(self, request) -> HttpAnswer:
        self.requests.append(request)
        return HttpAnswer(200, "text/plain", request.path.encode() + b" " + request.body)

    def send(self, data: bytes) -> None:
        self.connection.dataReceived(data)
        self.cluster.run(0)

    def bodies(self) -> list[bytes]:
        """The bodies of all answers, which are shorter than a line."""
        answers = self.transport.value().split(b"HTTP/1.1 ")[1:]
        return [answer.partition(b"\r\n\r\n")[2] for answer in answers]


def post(path: bytes, body: bytes, *headers: bytes) -> bytes:
    length = b"Content-Length: %d" % len(body)
    return b"\r\n".join([b"POST " + path + b" HTTP/1.1", length, *headers, b"", body])


CHUNKED = b"POST /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: Chunked\r\n\r\n"
HELLO = b"2;x=y\r\nhe\r\n03\r\nllo\r\n0\r\nSum: 1\r\n\r\n"
THREE = CHUNKED + HELLO + b"GET /b HTTP/1.1\r\n\r\n" + post(b"/c", b"x" * BODY_MAX)
