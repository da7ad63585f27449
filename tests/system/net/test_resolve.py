"""The strings of a join resolved to addresses, by Twisted's resolver on a reactor of its own."""

import re
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.protocol import DatagramProtocol
from twisted.names import dns
from twisted.names.common import ResolverBase
from twisted.names.error import DNSNameError, ResolverError
from twisted.names.server import DNSServerFactory

from serfd.protocol.effects import Address
from serfd.system.net.resolve import ADDRESSES_MAX, SRV_TARGETS_MAX, SRV_WAITS, resolve
from tests.threads import answer_lookup


@pytest.fixture
def resolved(reactor, run_until):
    """Resolves a string: returns the addresses, or raises."""

    def resolved(target: str, default_port: int = 7946, servers: Any = ()) -> list[Address]:
        found: list[Any] = []
        deferred = Deferred.fromCoroutine(
            resolve(reactor, target, default_port=default_port, servers=servers)
        )
        deferred.addBoth(found.append)
        run_until(lambda: found)
        if isinstance(found[0], list):
            return found[0]
        raise found[0].value

    return resolved


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1", Address("127.0.0.1", 7946)),
        ("127.0.0.1:7000", Address("127.0.0.1", 7000)),
        ("::1", Address("::1", 7946)),
        ("[::1]", Address("::1", 7946)),
        ("[::1]:7000", Address("::1", 7000)),
        ("node/127.0.0.1:7000", Address("127.0.0.1", 7000)),
        ("node/127.0.0.1", Address("127.0.0.1", 7946)),
        ("node/[::1]:7000", Address("::1", 7000)),
    ],
)
def test_addresses_are_used_as_written_without_a_name_before_a_slash(resolved, text, address):
    assert resolved(text) == [address]


def test_an_address_without_a_port_gets_the_default_port(resolved):
    assert resolved("127.0.0.1", 17001) == [Address("127.0.0.1", 17001)]


def test_a_name_resolves_to_each_of_its_addresses_once(resolved):
    found = resolved("localhost:7000")
    assert found
    assert set(found) <= {Address("127.0.0.1", 7000), Address("::1", 7000)}
    assert len(found) == len(set(found))


@pytest.mark.parametrize(
    ("text", "error"),
    [
        # The C library refuses such a name by itself, so the answer needs no name server.
        ("nobody!.invalid", "lookup nobody!.invalid: no such host"),
        ("/127.0.0.1", "empty node name provided"),
        ("", "address '' has no host"),
        (":7946", "address ':7946' has no host"),
        ("node/", "address 'node/' has no host"),
        ("127.0.0.1:x", "'x' is not a port, expected 0 to 65535"),
        ("127.0.0.1:70000", "'70000' is not a port, expected 0 to 65535"),
        ("[::1", "address '[::1' is not an address like '[::1]:7946'"),
        ("a b", "lookup a b: no such host"),
        ("a..b", "lookup a..b: no such host"),
        (f"{'x' * 64}.org", f"lookup {'x' * 64}.org: no such host"),
    ],
)
def test_an_invalid_address_is_reported(resolved, text, error):
    with pytest.raises(ValueError, match=re.escape(error)):
        resolved(text)


def test_silent_name_servers_are_not_reported_as_no_such_host(resolved, monkeypatch):
    def unanswered(*args: Any, **kwargs: Any) -> Any:
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", unanswered)
    with pytest.raises(ValueError, match=r"^lookup seed: temporary failure in name resolution$"):
        resolved("seed")


@pytest.mark.parametrize("error", [OSError(24, "Too many open files"), UnicodeError("label")])
def test_any_error_of_the_systems_resolver_is_reported(resolved, monkeypatch, error):
    def broken(*args: Any, **kwargs: Any) -> Any:
        raise error

    monkeypatch.setattr(socket, "getaddrinfo", broken)
    with pytest.raises(ValueError, match=r"^lookup seed: "):
        resolved("seed")


# SRV


class Zone(ResolverBase):
    """The SRV records of a name server, by name."""

    def __init__(self) -> None:
        super().__init__()
        self.records: dict[bytes, list[dns.Record_SRV]] = {}
        self.queried: list[bytes] = []

    def _lookup(self, name: bytes, cls: int, type: int, timeout: Any) -> Deferred[Any]:
        self.queried.append(name)
        if name.startswith(b"_broken"):
            return fail(ResolverError())
        if type != dns.SRV or name not in self.records:
            return fail(DNSNameError())
        answers = [dns.RRHeader(name, dns.SRV, payload=record) for record in self.records[name]]
        return succeed((answers, [], []))


class ServerFactory(DNSServerFactory):
    """Sends no more than 512 bytes over UDP, like real servers."""

    noisy = False

    def sendReply(self, protocol: Any, message: dns.Message, address: Any) -> None:
        message.maxSize = 0 if address is None else 512
        super().sendReply(protocol, message, address)


class NameServer:
    """A DNS server on loopback, UDP and TCP."""

    def __init__(self, reactor: Any, port: int) -> None:
        self.zone = Zone()
        self.address = ("127.0.0.1", port)
        factory = ServerFactory(clients=[self.zone])
        answering = dns.DNSDatagramProtocol(factory, reactor=reactor)
        self._ports = [
            reactor.listenUDP(port, answering, interface="127.0.0.1"),
            reactor.listenTCP(port, factory, interface="127.0.0.1"),
        ]

    def add(self, name: str, *records: tuple[int, int, int, str]) -> None:
        """Add SRV records: priority, weight, port, target."""
        self.zone.records[name.encode()] = [dns.Record_SRV(*record) for record in records]

    def stop(self) -> None:
        for port in self._ports:
            port.stopListening()


@pytest.fixture
def name_server(reactor, port) -> Iterator[NameServer]:
    server = NameServer(reactor, port)
    yield server
    server.stop()
    reactor.iterate(0)  # closes the server's sockets


@pytest.mark.parametrize("text", ["_serf._tcp.example.org", "node/_serf._tcp.example.org"])
def test_an_srv_name_resolves_to_its_targets_and_ports_best_first(resolved, name_server, text):
    name_server.add(
        "_serf._tcp.example.org",
        (20, 9, 7003, "127.0.0.3"),
        (10, 1, 7001, "127.0.0.1"),
        (10, 5, 7002, "127.0.0.2"),
        (10, 1, 7001, "127.0.0.1"),
    )
    assert resolved(text, servers=[name_server.address]) == [
        Address("127.0.0.2", 7002),
        Address("127.0.0.1", 7001),
        Address("127.0.0.3", 7003),
    ]


def test_srv_targets_without_an_address_are_left_out(resolved, name_server):
    name_server.add(
        "_serf._tcp.example.org",
        (1, 0, 7001, "nobody.invalid"), (3, 0, 0, "127.0.0.1"), (4, 0, 7004, "localhost"),
    )  # fmt: skip
    found = resolved("_serf._tcp.example.org", servers=[name_server.address])
    assert found
    assert set(found) <= {Address("127.0.0.1", 7004), Address("::1", 7004)}


def test_an_srv_name_is_resolved_again_every_time(resolved, name_server):
    for port in (7001, 7002):
        name_server.add("_serf._tcp.example.org", (1, 1, port, "127.0.0.1"))
        found = resolved("_serf._tcp.example.org", servers=[name_server.address])
        assert found == [Address("127.0.0.1", port)]


def test_a_long_srv_answer_arrives_over_tcp_and_is_limited(resolved, name_server):
    name_server.add(
        "_serf._tcp.example.org",
        *((number, 0, 7946, f"127.0.1.{number}") for number in range(SRV_TARGETS_MAX + 20)),
    )
    found = resolved("_serf._tcp.example.org", servers=[name_server.address])
    assert found == [Address(f"127.0.1.{number}", 7946) for number in range(SRV_TARGETS_MAX)]
    assert len(name_server.zone.queried) == 2  # truncated over UDP, complete over TCP


@pytest.mark.parametrize(
    "flags",
    [0x8182, 0x8184, 0x8185, 0x8100, 0x8380],
    ids=["SERVFAIL", "NOTIMP", "REFUSED", "referral", "truncated without TCP"],
)
def test_a_name_server_without_an_answer_is_skipped(resolved, reactor, name_server, flags):
    class Useless(DatagramProtocol):
        def datagramReceived(self, query, source):
            self.transport.write(query[:2] + flags.to_bytes(2) + query[4:], source)

    port = reactor.listenUDP(0, Useless(), interface="127.0.0.1")
    useless = ("127.0.0.1", port.getHost().port)
    # So many records that they need TCP, which must go to the server that has them.
    name_server.add("_serf._tcp.org", *[(n, 0, 7001, "127.0.0.1") for n in range(50)])
    for servers in ([useless, name_server.address], [name_server.address, useless]):
        assert resolved("_serf._tcp.org", servers=servers) == [Address("127.0.0.1", 7001)]
    port.stopListening()


@pytest.mark.slow
def test_a_silent_name_server_is_skipped(resolved, name_server):
    name_server.add("_serf._tcp.example.org", (1, 1, 7001, "127.0.0.1"))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        servers = [silent.getsockname(), name_server.address]
        found = resolved("_serf._tcp.example.org", servers=servers)
    assert found == [Address("127.0.0.1", 7001)]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("_serf._tcp.nobody.invalid", "lookup _serf._tcp.nobody.invalid: no such host"),
        ("_serf..org", "lookup _serf..org: no such host"),
        ("_none._tcp.org", "lookup _none._tcp.org: no such host"),
        ("_off._tcp.org", "lookup _off._tcp.org: no such host"),
        ("_lost._tcp.org", "lookup _lost._tcp.org: none of its targets has an address"),
        ("_broken._tcp.org", "lookup _broken._tcp.org: server misbehaving"),
        (
            "_serf._tcp.org:7946",
            "address '_serf._tcp.org:7946' has a port, but an SRV record has its own",
        ),
    ],
)
def test_an_srv_name_that_cannot_be_resolved_is_reported(resolved, name_server, text, error):
    name_server.add("_none._tcp.org")
    name_server.add("_off._tcp.org", (0, 0, 7946, ""))
    name_server.add("_lost._tcp.org", (0, 0, 7946, "nobody.invalid"))
    with pytest.raises(ValueError, match=re.escape(error)):
        resolved(text, servers=[name_server.address])


def test_silent_name_servers_are_retried_before_a_timeout(hand_turned):
    found: list[Any] = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        silent.setblocking(False)
        looking = resolve(
            hand_turned, "_serf._tcp.org", default_port=7946, servers=[silent.getsockname()]
        )
        Deferred.fromCoroutine(looking).addBoth(found.append)
        for _ in range(sum(SRV_WAITS) + 1):
            assert not found
            hand_turned.turn()
            hand_turned.now += 1
        hand_turned.turn()
        assert str(found[0].value) == "lookup _serf._tcp.org: i/o timeout"
        for _ in SRV_WAITS:
            assert b"\x05_serf\x04_tcp\x03org\x00" in silent.recv(512)


def test_the_number_of_addresses_of_a_name_is_limited(resolved, reactor):
    class Generous:
        def resolveHostName(self, receiver: Any, name: str) -> None:
            numbers = range(ADDRESSES_MAX + 10)
            addresses = [f"10.1.{number // 256}.{number % 256}" for number in numbers]
            answer_lookup(reactor, receiver, name, addresses)

    reactor.installNameResolver(Generous())
    assert len(resolved("everybody.org")) == ADDRESSES_MAX
