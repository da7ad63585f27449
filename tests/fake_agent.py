"""An RPC server for tests of clients, for what real agents do only now and then.

`RecordedAgent` sends prepared bytes; `FakeAgent` answers each command.
"""

import asyncio
import json
import ssl
import threading
from pathlib import Path
from typing import Any, Self, cast

import msgpack

LIMIT = 10.0
"""Seconds that the server waits for its client or its test."""
GOLDEN = Path(__file__).parent / "golden" / "rpc"


def frames(name: str, sender: str) -> bytes:
    """Return what `sender` (`client` or `server`) sent in a recorded conversation."""
    vector = json.loads((GOLDEN / f"{name}.json").read_text())
    return b"".join(
        bytes.fromhex(frame["hex"]) for frame in vector["frames"] if frame["from"] == sender
        and "hex" in frame
    )  # fmt: skip


def reply(seq: int, error: str = "", *bodies: object) -> bytes:
    """Return a reply's header followed by its bodies."""
    packer = msgpack.Packer(use_bin_type=True, unicode_errors="surrogateescape")
    return b"".join(map(packer.pack, ({"Error": error, "Seq": seq}, *bodies)))


HELLO = reply(1)


def member(name: str, status: str = "alive", **tags: str) -> dict[str, Any]:
    """Return a member as agents send it."""
    return {"Name": name, "Addr": b"\x0a\0\0\x07", "Port": 7946, "Tags": tags, "Status": status}


class Server:
    """Listens on loopback, or on a unix socket at `path`, and uses TLS if `tls` is given.

    In `async with` it runs on the test's own loop, in `with` on a loop in another thread.
    """

    def __init__(self, *, path: str = "", tls: ssl.SSLContext | None = None) -> None:
        self.connections: list[Connection] = []
        self.tls = tls
        self.hung_up = threading.Event()
        """Set when a connection has ended."""
        self._path = path
        self._port = 0

    def heard(self, connection: Connection, data: bytes) -> None:
        """Answer what a client has sent."""
        raise NotImplementedError

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()
        # The connections end in the next turn of the loop.
        while self.connections:
            await asyncio.sleep(0)

    def __enter__(self) -> Self:
        self._loop = asyncio.new_event_loop()
        self._loop.run_until_complete(self.start())
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        """Wait until a client has hung up, so that all that it sent has been heard."""
        has_hung_up = error_type is not None or self.hung_up.wait(LIMIT)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.run_until_complete(self.__aexit__())
        self._loop.close()
        assert has_hung_up, "no client has connected and hung up"

    @property
    def address(self) -> str:
        return f"unix:{self._path}" if self._path else f"127.0.0.1:{self._port}"

    async def start(self) -> None:
        """Listen, after a stop on the same port."""
        loop = asyncio.get_running_loop()
        if self._path:
            self._server = await loop.create_unix_server(lambda: Connection(self), self._path)
            return
        self._server = await loop.create_server(lambda: Connection(self), "127.0.0.1", self._port)
        self._port = self._server.sockets[0].getsockname()[1]

    def stop(self) -> None:
        """Stop listening, and close all connections."""
        self._server.close()
        for connection in self.connections:
            connection.transport.abort()


class Connection(asyncio.Protocol):
    """One client. It does TLS itself, since asyncio's can neither half-close nor send alerts."""

    transport: asyncio.Transport

    def __init__(self, server: Server) -> None:
        self._server = server
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = None
        if server.tls is not None:
            self._tls = server.tls.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._has_sent_all = False
        self.unpacker = msgpack.Unpacker(raw=False)
        self.header: dict[str, Any] | None = None
        """That of the request whose body comes next."""
        self.streams: set[int] = set()
        self.opening: set[int] = set()
        """Streams that open before the next request is handled, as in Serf's agents."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass
        self._server.connections.append(self)

    def connection_lost(self, error: Exception | None) -> None:
        self._server.connections.remove(self)
        self._server.hung_up.set()

    def data_received(self, data: bytes) -> None:
        if self._tls is None:
            self._server.heard(self, data)
            return
        self._incoming.write(data)
        try:
            while plain := self._tls.read(1 << 16):
                self._server.heard(self, plain)
        except ssl.SSLWantReadError:
            self._send(self._outgoing.read())
            return
        except ssl.SSLError:
            self._send(self._outgoing.read())  # the alert that says why
        self.transport.close()

    def write(self, data: bytes) -> None:
        if self._tls is not None and data:
            self._tls.write(data)
            data = self._outgoing.read()
        self._send(data)

    def close_own_side(self) -> None:
        self._has_sent_all = True
        self.transport.write_eof()

    def _send(self, data: bytes) -> None:
        if data and not self._has_sent_all:
            self.transport.write(data)


class RecordedAgent(Server):
    """Reads `after` bytes, sends `answers`, then reads until it is closed.

    With `hangs_up` it closes its side after sending `answers`. Clearing `released` holds the
    answers back. `when` is a pair: once the first has been received after all that, the second is
    sent, or this side is closed if the second is empty.
    """

    def __init__(
        self,
        answers: bytes,
        *,
        after: int = 1,
        hangs_up: bool = False,
        when: tuple[bytes, bytes] | None = None,
        **listening: Any,
    ) -> None:
        super().__init__(**listening)
        self.received = b""
        self.released = threading.Event()
        self.released.set()
        self._answers: bytes | None = answers
        self._after, self._hangs_up, self._when = after, hangs_up, when

    def heard(self, connection: Connection, data: bytes) -> None:
        self.received += data
        if self._answers is not None:
            if len(self.received) >= self._after:
                self.released.wait(LIMIT)  # it blocks the loop, so nothing is read meanwhile
                connection.write(self._answers)
                self._answers = None
                if self._hangs_up:
                    connection.close_own_side()
        elif self._when is not None and self._when[0] in self.received:
            answer, self._when = self._when[1], None
            if answer:
                connection.write(answer)
            else:
                connection.close_own_side()


class FakeAgent(Server):
    """Answers all commands that need no cluster."""

    def __init__(self, *, token: str = "", **listening: Any) -> None:
        super().__init__(**listening)
        self.members: list[dict[str, Any]] = [member("n1")]
        self.token = token
        self.silent: set[str] = set()
        """Commands that get no answer."""
        self.received: list[tuple[str, Any]] = []
        """Each command with its body."""

    def emit(self, **record: Any) -> None:
        """Send a record to all streams."""
        for connection in self.connections:
            for seq in connection.streams:
                connection.write(reply(seq, "", record))

    @property
    def streams(self) -> int:
        """How many streams are open."""
        return sum(len(connection.streams) for connection in self.connections)

    def heard(self, connection: Connection, data: bytes) -> None:
        connection.unpacker.feed(data)
        for found in connection.unpacker:
            if connection.header is None and found["Command"] not in ("members", "stats", "leave"):
                connection.header = found
                continue
            header, connection.header = connection.header or found, None
            command = header["Command"]
            self.received.append((command, found))
            if command not in self.silent:
                connection.write(self._answer(connection, command, header["Seq"], found))

    def _answer(
        self, connection: Connection, command: str, seq: int, body: dict[str, Any]
    ) -> bytes:
        connection.streams |= connection.opening
        connection.opening.clear()
        match command:
            case "auth" if body["AuthKey"] != self.token:
                return reply(seq, "Invalid authentication token")
            case "members" | "members-filtered":
                return reply(seq, "", {"Members": self.members})
            case "stream" if body["Type"] == "bad":
                return reply(seq, "Invalid event filter")
            case "stream":
                connection.opening.add(seq)
            case "stop":
                connection.streams.discard(body["Stop"])
            case "event":
                self.emit(Event="user", Name=body["Name"], Payload=body["Payload"], LTime=1)
            case "query":
                ack = {"Type": "ack", "From": "n1", "Payload": None}
                done = {"Type": "done", "From": "", "Payload": None}
                return reply(seq) + reply(seq, "", ack) + reply(seq, "", done)
            case _:
                pass
        return reply(seq)
