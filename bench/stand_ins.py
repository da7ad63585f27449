"""`Crowd`: thousands of members with services, for which one port of this process stands in."""

import socket
import socketserver
import threading

from cluster import free_port
from msgspec.structs import replace

from serfd.events import SERVICES_TAG, Service
from serfd.protocol.wire import service_messages as wire
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.serf_messages import encode_tags
from serfd.protocol.wire.service_transfers import decode_request, encode_answer
from serfd.protocol.wire.stream import StreamReader
from serfd.protocol.wire.swim_messages import (
    Alive,
    NodeState,
    encode,
    encode_push_pull,
    encode_user_stream,
)

LOOPBACK, VERSIONS = b"\x7f\0\0\1", b"\1\5\2\2\5\5"


def instances_of(member: int, count: int, services: int = 500) -> list[Service]:
    return [
        Service(
            id=(own := f"app-{member}-{n}"), name=f"app{(member * count + n) % services}",
            port=8000 + n, tags=("primary", f"v{n}"), meta={"build": f"{member:08x}{n}"},
            checks=(f"service:{own}",),
        )
        for n in range(count)
    ]  # fmt: skip


class Crowd:
    """Answers fetches for members with `each` instances, which belong to so many `services`."""

    def __init__(self, members: int, each: int, *, services: int = 500) -> None:
        self._port = free_port()
        self._definitions: dict[bytes, bytes] = {}
        self._first, self._incarnation = instances_of(0, each, services), 1
        metas = (self._meta(instances_of(member, each, services)) for member in range(members))
        self._states = [
            NodeState(f"node-{member}", LOOPBACK, self._port, meta, 1, 0, VERSIONS)
            for member, meta in enumerate(metas)
        ]
        self._tcp = socketserver.TCPServer(("127.0.0.1", self._port), self._answer)
        self._udp = socket.socket(type=socket.SOCK_DGRAM)
        self._udp.bind(("127.0.0.1", self._port))
        threading.Thread(target=self._tcp.serve_forever, daemon=True).start()

    def __enter__(self) -> Crowd:
        return self

    def __exit__(self, *_: object) -> None:
        self._tcp.shutdown()
        self._tcp.server_close()
        self._udp.close()

    def introduce(self, gossip: str) -> None:
        """Send the state of all members to the agent at this address."""
        with socket.create_connection(_address(gossip)) as stream:
            stream.sendall(encode_push_pull(self._states, b"", join=True))
            stream.recv(1)

    def change_port(self, gossip: str, port: int) -> None:
        """Tell that agent of a new port for the first member's instance of `app0`."""
        self._first[0] = replace(self._first[0], port=port)
        self._incarnation += 1
        meta = self._meta(self._first)
        alive = Alive(self._incarnation, "node-0", LOOPBACK, self._port, meta, VERSIONS)
        self._udp.sendto(encode(alive), _address(gossip))

    def announce(self, gossip: str, number: int, tags: dict[str, str]) -> None:
        """Tell that agent that the member with this number is alive, and has these tags."""
        self._incarnation += 1
        meta = encode_tags(tags, protocol=5)
        alive = Alive(self._incarnation, f"node-{number}", LOOPBACK, self._port, meta, VERSIONS)
        self._udp.sendto(encode(alive), _address(gossip))

    def _meta(self, services: list[Service]) -> bytes:
        tags = {"dc": "east"}
        if services:
            data = wire.encode_definitions(services)
            self._definitions[digest := wire.digest_of(data)] = data
            tags[SERVICES_TAG] = wire.encode_tag(digest, services)
        return encode_tags(tags, protocol=5)

    def _answer(self, peer: socket.socket, *_: object) -> None:
        reader = StreamReader(Envelope(), accepting=True)
        while not (items := reader.read()) and (data := peer.recv(65_536)):
            reader.feed(data)
        if items and (request := getattr(items[0], "fetch", None)):
            answer = encode_answer(decode_request(request), self._definitions)
            peer.sendall(encode_user_stream(answer))


def _address(text: str) -> tuple[str, int]:
    host, _, port = text.partition(":")
    return host, int(port)
