"""The floor of a registration and of a verdict: `python bare_agent.py FOLDER HTTP GOSSIP PEER ...`.

A Twisted program with only the steps that serfd cannot leave out. It reads the HTTP request,
replaces a file durably in a thread, and gossips the change in sealed packets. After a registration,
each peer fetches the new instance over TCP. It validates nothing, and has no checks, catalog, log,
history or plugins. Its peers pass no rumour on.
"""

import hashlib
import os
import sys
from pathlib import Path
from typing import Any

import msgspec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from twisted.internet import protocol, reactor, threads

GOSSIP_INTERVAL, GOSSIP_ROUNDS = 0.1, 2
"""As in serfd among three members: a rumour goes out four times."""

folder, (http_port, gossip_port, *peers) = Path(sys.argv[1]), map(int, sys.argv[2:])
cipher = AESGCM(bytes(16))
instances: dict[str, bytes] = {}
verdicts: dict[str, str] = {}


def sealed(value: object) -> bytes:
    nonce = os.urandom(12)
    return nonce + cipher.encrypt(nonce, msgspec.msgpack.encode(value), None)


def opened(message: bytes) -> Any:
    return msgspec.msgpack.decode(cipher.decrypt(message[:12], message[12:], None))


def store(name: str, content: bytes) -> None:
    with open(folder / "new", "wb", buffering=0) as file:
        file.write(content)
        os.fsync(file.fileno())
    os.replace(folder / "new", folder / name)
    directory = os.open(folder, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


class Gossip(protocol.DatagramProtocol):
    digest = fetched = b""
    next_round: Any = None
    is_fetching = False

    def spread(self, rounds: int = GOSSIP_ROUNDS) -> None:
        if self.next_round and self.next_round.active():
            self.next_round.cancel()
        for peer in peers:
            self.transport.write(sealed([self.digest, verdicts]), ("127.0.0.1", peer))
        if rounds > 1:
            self.next_round = reactor.callLater(GOSSIP_INTERVAL, self.spread, rounds - 1)

    def datagramReceived(self, packet: bytes, source: tuple[str, int]) -> None:
        self.digest, _ = opened(packet)
        self.fetch(source)

    def fetch(self, source: tuple[str, int]) -> None:
        if self.digest != self.fetched and not self.is_fetching:
            self.fetched, self.is_fetching = self.digest, True
            protocol.ClientCreator(reactor, Fetch, source).connectTCP(*source)


class Fetch(protocol.Protocol):
    def __init__(self, source: tuple[str, int]) -> None:
        self.source = source

    def connectionMade(self) -> None:
        self.transport.write(sealed(gossip.fetched))

    def connectionLost(self, reason: object = None) -> None:
        gossip.is_fetching = False
        gossip.fetch(self.source)


class Definitions(protocol.Protocol):
    def dataReceived(self, request: bytes) -> None:
        opened(request)
        self.transport.write(sealed(next(reversed(instances.values()))))
        self.transport.loseConnection()


class Http(protocol.Protocol):
    received = b""

    def dataReceived(self, data: bytes) -> None:
        self.received += data
        head, is_whole, body = self.received.partition(b"\r\n\r\n")
        length = head.partition(b"Content-Length: ")[2].partition(b"\r")[0]
        if not is_whole or len(body) < int(length or 0):
            return
        self.received = b""
        match head.split()[1].decode().split("/")[3:]:
            case ["service", "register"]:
                instances[msgspec.json.decode(body)["ID"]] = body
                content = b"\n".join(instances.values())
                gossip.digest = hashlib.sha256(content).digest()
                threads.deferToThread(store, "services", content).addCallback(self.answer)
                gossip.spread()
            case ["check", verdict, check]:
                verdicts[check] = verdict
                reactor.callInThread(store, "reports", msgspec.json.encode(verdicts))
                gossip.spread()
                self.answer()
            case _:
                self.answer()

    def answer(self, _: object = None) -> None:
        self.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")


gossip = Gossip()
reactor.listenUDP(gossip_port, gossip, "127.0.0.1")
for port, kind in ((gossip_port, Definitions), (http_port, Http)):
    reactor.listenTCP(port, protocol.Factory.forProtocol(kind), interface="127.0.0.1")
reactor.run()
