"""An agent in the test's own asyncio loop, for what real agents do only now and then."""

from __future__ import annotations

import asyncio
import ssl
from typing import Any, Self, cast

import msgpack

from tests.recorded_agent import reply


def member(name: str, status: str = "alive", **tags: str) -> dict[str, Any]:
    """Return a member as agents send it."""
    return {"Name": name, "Addr": b"\x0a\0\0\x07", "Port": 7946, "Tags": tags, "Status": status}


class FakeAgent:
    """Answers all commands that need no cluster. It listens on loopback, or at `path`."""

    def __init__(
        self, *, token: str = "", tls: ssl.SSLContext | None = None, path: str = ""
    ) -> None:
        self.members: list[dict[str, Any]] = [member("n1")]
        self.token = token
        self.silent: set[str] = set()
        """Commands that get no answer."""
        self.received: list[tuple[str, Any]] = []
        """Each command with its body."""
        self.connections: list[Connection] = []
        self._tls = tls
        self._path = path
        self._port = 0

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.stop()
        # The connections end in the next turn of the loop.
        while self.connections:
            await asyncio.sleep(0)

    @property
    def address(self) -> str:
        return f"unix:{self._path}" if self._path else f"127.0.0.1:{self._port}"

    async def start(self) -> None:
        """Listen, after a stop on the same port."""
        loop = asyncio.get_running_loop()
        if self._path:
            self._server = await loop.create_unix_server(lambda: Connection(self), self._path)
            return
        self._server = await loop.create_server(
            lambda: Connection(self), "127.0.0.1", self._port, ssl=self._tls
        )
        self._port = self._server.sockets[0].getsockname()[1]

    def stop(self) -> None:
        """Stop listening, and close all connections."""
        self._server.close()
        for connection in self.connections:
            connection.transport.abort()

    def emit(self, **record: Any) -> None:
        """Send a record to all streams."""
        for connection in self.connections:
            for seq in connection.streams:
                connection.transport.write(reply(seq, "", record))

    @property
    def streams(self) -> int:
        """How many streams are open."""
        return sum(len(connection.streams) for connection in self.connections)


class Connection(asyncio.Protocol):
    """One client."""

    transport: asyncio.Transport

    def __init__(self, agent: FakeAgent) -> None:
        self._agent = agent
        self._unpacker = msgpack.Unpacker(raw=False)
        self._header: dict[str, Any] | None = None
        self.streams: set[int] = set()
        self._opening: set[int] = set()
        """Streams that open before the next request is handled, as in Serf's agents."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass
        self._agent.connections.append(self)

    def connection_lost(self, error: Exception | None) -> None:
        self._agent.connections.remove(self)

    def data_received(self, data: bytes) -> None:
        self._unpacker.feed(data)
        for found in self._unpacker:
            if self._header is None and found["Command"] not in ("members", "stats", "leave"):
                self._header = found
                continue
            header, self._header = self._header or found, None
            self._agent.received.append((header["Command"], found))
            if header["Command"] not in self._agent.silent:
                self.transport.write(self._answer(header["Command"], header["Seq"], found))

    def _answer(self, command: str, seq: int, body: dict[str, Any]) -> bytes:
        agent = self._agent
        self.streams |= self._opening
        self._opening.clear()
        match command:
            case "auth" if body["AuthKey"] != agent.token:
                return reply(seq, "Invalid authentication token")
            case "members" | "members-filtered":
                return reply(seq, "", {"Members": agent.members})
            case "stream" if body["Type"] == "bad":
                return reply(seq, "Invalid event filter")
            case "stream":
                self._opening.add(seq)
            case "stop":
                self.streams.discard(body["Stop"])
            case "event":
                agent.emit(Event="user", Name=body["Name"], Payload=body["Payload"], LTime=1)
            case "query":
                ack = {"Type": "ack", "From": "n1", "Payload": None}
                done = {"Type": "done", "From": "", "Payload": None}
                return reply(seq) + reply(seq, "", ack) + reply(seq, "", done)
            case _:
                pass
        return reply(seq)
