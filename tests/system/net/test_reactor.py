"""The reactor's clock, which does not follow changes of the wall clock, and when it writes."""

import socket
import sys
import time
from contextlib import suppress
from typing import Any

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock

from serfd.system.net.reactor import WAIT_MAX, BorrowedReactor
from serfd.system.net.system_resolver import SystemResolver
from serfd.system.net.wall_clock import seconds_since_boot


@pytest.fixture
def connected(reactor, run_until):
    """A transport, and the socket of its peer, which does not block."""
    accepted: list[Any] = []

    class Accepted(Protocol):
        def connectionMade(self):
            accepted.append(self.transport)

    port = reactor.listenTCP(0, Factory.forProtocol(Accepted), interface="127.0.0.1")
    with socket.create_connection(("127.0.0.1", port.getHost().port)) as peer:
        run_until(lambda: accepted)
        peer.setblocking(False)
        yield accepted[0], peer
    accepted[0].abortConnection()
    port.stopListening()
    reactor.iterate(0)


def test_the_clock_counts_the_seconds_since_boot_including_suspension(reactor):
    before = time.clock_gettime(time.CLOCK_BOOTTIME)
    now = reactor.seconds()
    assert before <= now <= time.clock_gettime(time.CLOCK_BOOTTIME)


def test_a_step_of_the_wall_clock_fires_no_call(reactor, monkeypatch):
    fired: list[int] = []
    call = reactor.callLater(3600, fired.append, 1)
    monkeypatch.setattr(time, "time", lambda: 2e9 + 1e6)
    reactor.iterate(0)
    assert fired == []
    assert 3590 < call.getTime() - seconds_since_boot() <= 3600


def test_a_distant_call_does_not_ask_for_a_longer_wait_than_epoll_allows(reactor):
    reactor.callLater(100 * 86_400, print)
    assert reactor.timeout() == WAIT_MAX


def test_a_reactor_that_follows_the_wall_clock_is_given_the_steady_one(reactor, monkeypatch):
    followed = EPollReactor()
    steady = BorrowedReactor(followed)
    called: list[int] = []
    steady.callLater(0, called.append, 1)
    monkeypatch.setattr(time, "time", lambda: 2e9 + 1e6)
    assert abs(steady.seconds() - seconds_since_boot()) < 60
    followed.iterate(0)
    assert called == [1]
    followed.waker.connectionLost(None)
    followed._poller.close()
    assert BorrowedReactor(Clock()).seconds() == 0


def test_an_embedded_node_uses_only_a_resolver_that_the_application_has_installed(hand_turned):
    assert isinstance(BorrowedReactor(hand_turned).nameResolver, SystemResolver)
    assert not isinstance(hand_turned.nameResolver, SystemResolver)
    hand_turned.installNameResolver(own := object())
    assert BorrowedReactor(hand_turned).nameResolver is own


def test_what_is_written_is_sent_in_the_same_turn(reactor, connected):
    transport, peer = connected
    transport.write(b"reply")
    reactor.runUntilCurrent()
    assert peer.recv(100) == b"reply"
    assert transport not in reactor.getWriters()


def test_what_a_socket_has_no_room_for_is_sent_when_its_peer_reads(reactor, connected, run_until):
    transport, peer = connected
    sent = bytes(8 << 20)
    transport.write(sent)
    reactor.runUntilCurrent()
    assert transport in reactor.getWriters()
    received = bytearray()

    def everything_arrived() -> bool:
        with suppress(BlockingIOError):
            received.extend(peer.recv(1 << 20))
        return len(received) == len(sent)

    run_until(everything_arrived)


def test_a_closed_transport_is_not_written_to(reactor, connected):
    transport, peer = connected
    transport.write(b"reply")
    transport.abortConnection()
    reactor.runUntilCurrent()
    with suppress(ConnectionResetError):
        assert peer.recv(100) == b""


def test_a_transport_that_is_to_close_does_so_after_its_last_write(reactor, connected):
    transport, peer = connected
    transport.write(b"reply")
    transport.loseConnection()
    reactor.runUntilCurrent()
    assert (peer.recv(100), peer.recv(100)) == (b"reply", b"")


def test_a_transport_whose_write_raises_is_closed(reactor, connected, monkeypatch):
    transport, peer = connected
    errors = []
    monkeypatch.setattr("twisted.python.log.err", lambda: errors.append(sys.exception()))
    monkeypatch.setattr(transport, "writeSomeData", lambda data: 1 / 0)
    transport.write(b"reply")
    reactor.runUntilCurrent()
    assert [type(error) for error in errors] == [ZeroDivisionError]
    assert peer.recv(100) == b""
    assert transport not in reactor.getReaders()


def test_a_transport_that_has_yet_to_write_keeps_the_reactor_from_waiting(reactor, connected):
    transport, _ = connected
    transport.write(b"a")
    assert reactor.timeout() == 0
    reactor.runUntilCurrent()
    assert reactor.timeout() is None
