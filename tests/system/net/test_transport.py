"""The protocols on real sockets on loopback, with a recorder in place of the driver."""

import socket
import struct
import sys
from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.protocol import DatagramProtocol

from serfd.base.errors import ConfigError
from serfd.protocol.effects import Address, StreamId
from serfd.system.net.sockets import bind_gossip
from serfd.system.net.transport import (
    DATAGRAMS_PER_TURN,
    AcceptFactory,
    ConnectFactory,
    PacketProtocol,
    StreamProtocol,
    UdpPort,
)

HOST = "127.0.0.1"


class Recorder:
    """Records the calls that a driver would receive."""

    def __init__(self) -> None:
        self.packets: list[tuple[bytes, Address]] = []
        self.links: list[StreamProtocol] = []
        self.peers: list[Address] = []
        self.data: dict[StreamId, bytes] = {}
        self.closed: list[tuple[StreamId, str | None]] = []

    def packet_received(self, data: bytes, source: Address) -> None:
        self.packets.append((data, source))

    def stream_accepted(self, link: StreamProtocol, peer: Address) -> StreamId:
        self.links.append(link)
        self.peers.append(peer)
        self.data[len(self.links)] = b""
        return len(self.links)

    def stream_received(self, stream: StreamId, data: bytes) -> None:
        self.data[stream] = self.data.get(stream, b"") + data

    def stream_closed(self, stream: StreamId, error: str | None) -> None:
        self.closed.append((stream, error))


@pytest.fixture
def recorder():
    return Recorder()


@pytest.fixture
def listening(reactor, recorder):
    """The port on which streams are accepted."""
    return reactor.listenTCP(0, AcceptFactory(recorder), interface=HOST).getHost().port


def read_all(tcp: socket.socket, run_until: Callable[[Callable[[], object]], None]) -> bytes:
    """Run the reactor until the other side closes, and return all data from it."""
    received = bytearray()
    tcp.setblocking(False)

    def is_closed() -> bool:
        try:
            while part := tcp.recv(1 << 20):
                received.extend(part)
        except BlockingIOError:
            return False
        return True

    run_until(is_closed)
    return bytes(received)


def packet_port(reactor: Any, protocol: DatagramProtocol) -> Any:
    """Receive datagrams; return the address."""
    bound = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    bound.setblocking(False)
    bound.bind((HOST, 0))
    UdpPort(bound, protocol, reactor)
    return bound.getsockname()


@pytest.mark.parametrize("size", [0, 1, 8192, 8193, 65_507])
def test_a_datagram_of_any_size_arrives_complete(reactor, run_until, recorder, size):
    data = bytes(range(256)) * 256
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind((HOST, 0))
        udp.sendto(data[:size], packet_port(reactor, PacketProtocol(recorder)))
        run_until(lambda: recorder.packets)
        assert recorder.packets == [(data[:size], Address(*udp.getsockname()))]


def test_a_flood_of_datagrams_leaves_time_for_everything_else(hand_turned, recorder):
    address = packet_port(hand_turned, PacketProtocol(recorder))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        for _ in range(3 * DATAGRAMS_PER_TURN):
            udp.sendto(b"", address)
    for turn in range(1, 4):
        hand_turned.turn()
        assert len(recorder.packets) == turn * DATAGRAMS_PER_TURN


def test_a_datagram_that_causes_an_error_does_not_close_the_port(hand_turned, monkeypatch):
    class Failing(DatagramProtocol):
        calls = 0

        def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
            self.calls += 1
            raise ValueError

    errors: list[object] = []
    monkeypatch.setattr("twisted.python.log.err", lambda: errors.append(sys.exc_info()[0]))
    protocol = Failing()
    address = packet_port(hand_turned, protocol)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        for calls in (1, 2):
            udp.sendto(b"x", address)
            hand_turned.turn()
            assert protocol.calls == calls
    assert errors == [ValueError, ValueError]


def test_an_accepted_stream_carries_data_both_ways_until_it_is_closed(
    reactor, run_until, recorder, listening
):
    with socket.create_connection((HOST, listening), timeout=10) as tcp:
        tcp.sendall(b"hello")
        run_until(lambda: recorder.data.get(1) == b"hello")
        assert recorder.peers == [Address(*tcp.getsockname())]
        [link] = recorder.links
        assert link.transport.getTcpNoDelay()
        # More than the system's buffers hold: closing waits until all is sent.
        answer = b"x" * 20_000_000
        link.write(answer)
        link.close()
        assert read_all(tcp, run_until) == answer
    run_until(lambda: recorder.closed)
    assert recorder.closed == [(1, None)]


def test_data_that_arrives_after_closing_is_ignored(reactor, run_until, recorder, listening):
    with socket.create_connection((HOST, listening), timeout=10) as tcp:
        run_until(lambda: recorder.links)
        recorder.links[0].write(b"x" * 20_000_000)
        recorder.links[0].close()
        tcp.sendall(b"too late")
        for _ in range(10):
            reactor.iterate(0)
        assert recorder.data[1] == b""
        recorder.links[0].abort()
        run_until(lambda: recorder.closed)


def test_a_reset_is_reported_with_gos_error(reactor, run_until, recorder, listening):
    tcp = socket.create_connection((HOST, listening))
    run_until(lambda: recorder.links)
    tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    tcp.close()
    run_until(lambda: recorder.closed)
    assert recorder.closed == [(1, "read: connection reset by peer")]


def test_data_written_before_the_connection_exists_is_sent_afterwards(reactor, run_until, recorder):
    with socket.create_server((HOST, 0)) as server:
        to = Address(*server.getsockname())
        link = StreamProtocol(recorder, 7)
        link.write(b"first ")
        link.write(b"second")
        link.close()
        reactor.connectTCP(*to, ConnectFactory(link, to, pytest.fail))
        run_until(lambda: link.connected)
        peer, _ = server.accept()
        with peer:
            assert read_all(peer, run_until) == b"first second"
    run_until(lambda: recorder.closed)
    assert recorder.closed == [(7, None)]
    assert recorder.peers == []


def test_a_refused_connection_is_reported_with_gos_error(reactor, run_until, recorder):
    with socket.socket() as closed:
        closed.bind((HOST, 0))
        to = Address(*closed.getsockname())
        errors: list[str] = []
        reactor.connectTCP(*to, ConnectFactory(StreamProtocol(recorder, 7), to, errors.append))
        run_until(lambda: errors)
    assert errors == [f"dial tcp {to}: connect: connection refused"]


def test_a_connection_that_times_out_is_reported(reactor, run_until, recorder):
    with socket.socket() as full:
        # A listener that accepts no connection and has a full backlog.
        full.bind((HOST, 0))
        full.listen(0)
        to = Address(*full.getsockname())
        waiting = [socket.socket() for _ in range(4)]
        for tcp in waiting:
            tcp.setblocking(False)
            tcp.connect_ex(to)
        errors: list[str] = []
        factory = ConnectFactory(StreamProtocol(recorder, 7), to, errors.append)
        reactor.connectTCP(*to, factory, timeout=0.2)
        run_until(lambda: errors)
        for tcp in waiting:
            tcp.close()
    assert len(errors) == 1
    assert errors[0].startswith(f"dial tcp {to}: ")


def test_an_aborted_connection_is_reset_immediately(reactor, run_until, recorder, listening):
    with socket.create_connection((HOST, listening), timeout=10) as tcp:
        run_until(lambda: recorder.links)
        recorder.links[0].abort()
        run_until(lambda: recorder.closed)
        with pytest.raises(ConnectionResetError):
            tcp.recv(1)


def test_a_datagram_is_not_sent_to_a_name(reactor):
    bound = socket.socket(type=socket.SOCK_DGRAM)
    bound.bind(("127.0.0.1", 0))
    port, number = UdpPort(bound, PacketProtocol(None), reactor), bound.getsockname()[1]
    with pytest.raises(OSError, match="illegal IP address"):
        port.write(b"name", ("localhost", number))
    port.write(b"address", ("127.0.0.1", number))
    assert bound.recv(9) == b"address"


@pytest.mark.parametrize("host", [HOST, "::1"])
@pytest.mark.parametrize("limited", ["caller", "listener"])
def test_one_end_limits_the_segments_of_both(reactor, run_until, recorder, host, limited):
    try:
        server, udp = bind_gossip(host, 0, 1200 if limited == "listener" else None)
    except ConfigError:
        pytest.skip("this machine has no IPv6")
    with server, udp:
        to, link = Address(*server.getsockname()[:2]), StreamProtocol(recorder, 7)
        size = 1200 if limited == "caller" else None
        reactor.connectTCP(*to, ConnectFactory(link, to, pytest.fail, size))
        run_until(lambda: link.connected)
        with server.accept()[0] as peer:
            for end in (peer, link.transport.getHandle()):
                # The system reports the payload, which is shorter by 12 bytes of timestamps.
                assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) in (1188, 1176)
    run_until(lambda: recorder.closed)


@pytest.mark.parametrize("has_option", [True, False])
def test_a_limit_that_the_system_cannot_set_is_left_out(
    reactor, run_until, recorder, monkeypatch, has_option
):
    if not has_option:
        monkeypatch.delattr(socket, "TCP_MAXSEG")
    server, udp = bind_gossip(HOST, 0, 65_000)  # Linux takes at most 32,767
    with server, udp:
        to, link = Address(*server.getsockname()), StreamProtocol(recorder, 7)
        reactor.connectTCP(*to, ConnectFactory(link, to, pytest.fail, 65_000))
        run_until(lambda: link.connected)
        server.accept()[0].close()
    run_until(lambda: recorder.closed)
    assert recorder.closed == [(7, None)]
