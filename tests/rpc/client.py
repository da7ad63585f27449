"""An RPC client without sockets."""

from typing import Any

import msgpack
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from serfd.rpc.server import RpcFactory
from serfd.testing import SerfCluster

OK = {"Error": "", "Seq": 1}
"""The header of a reply to a request with Seq 1."""


class Transport(StringTransport):
    """A transport that records whether the connection was aborted."""

    cut = False

    def abortConnection(self) -> None:
        self.cut = True
        self.disconnecting = True


class Client:
    """The client's end of a connection; what it sends arrives immediately.

    With `cluster`, the simulated node also carries out the commands that take no time.
    """

    def __init__(
        self,
        factory: RpcFactory,
        cluster: SerfCluster | None = None,
        *,
        host: str = "127.0.0.1",
        port: int = 47080,
    ) -> None:
        self._cluster = cluster
        self.transport = Transport()
        protocol = factory.buildProtocol(IPv4Address("TCP", host, port))
        assert protocol is not None, "the client was refused"
        self.protocol = protocol
        self.lost = False
        self._seen = 0
        self.protocol.makeConnection(self.transport)

    def send(self, *objects: object) -> None:
        """Send objects, or bytes unchanged."""
        pack = msgpack.Packer(unicode_errors="surrogateescape").pack
        data = [o if isinstance(o, bytes) else pack(o) for o in objects]
        self.protocol.dataReceived(b"".join(data))
        if self._cluster is not None:
            self._cluster.run(0)

    def received(self) -> list[Any]:
        """Return the objects that arrived since the last call."""
        data = self.transport.value()[self._seen :]
        self._seen += len(data)
        unpacker = msgpack.Unpacker(unicode_errors="surrogateescape")
        unpacker.feed(data)
        return list(unpacker)

    def ask(self, command: str, body: object = None, *, seq: int = 1) -> list[Any]:
        self.send({"Command": command, "Seq": seq}, *([] if body is None else [body]))
        return self.received()

    def shake_hands(self) -> Client:
        assert self.ask("handshake", {"Version": 1}, seq=0) == [{"Error": "", "Seq": 0}]
        return self

    @property
    def hung_up_on(self) -> bool:
        return self.transport.disconnecting

    def has_sent_all(self) -> None:
        """Close the client's direction."""
        IHalfCloseableProtocol(self.protocol).readConnectionLost()

    def stops_reading(self) -> None:
        self.protocol.pauseProducing()

    def reads_again(self) -> None:
        self.protocol.resumeProducing()

    def hang_up(self) -> None:
        self.protocol.connectionLost(Failure(ConnectionDone()))
