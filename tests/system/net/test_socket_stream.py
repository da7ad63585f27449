"""Connections on the daemon's reactor, to servers that are slow to accept or to read."""

import os
import socket
from contextlib import ExitStack, closing, suppress

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionRefusedError

from serfd.system.net.socket_stream import SocketStream


def outcome_of(coroutine):
    """Return a list that gets the result or the failure."""
    found = []
    _ = Deferred.fromCoroutine(coroutine).addBoth(found.append)
    return found


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listening:
        yield listening


@pytest.fixture
def busy(listener):
    """A server whose queue is full, so that it ignores the next client."""
    with socket.create_connection(listener.getsockname()):
        yield listener


@pytest.fixture
def ends(reactor, run_until, listener):
    """A stream, and the server's end of it."""
    made = outcome_of(SocketStream.connect(reactor, *listener.getsockname()))
    run_until(lambda: made)
    with closing(made[0]) as stream, listener.accept()[0] as peer:
        yield stream, peer


@pytest.mark.slow
def test_a_connection_is_made_when_the_server_has_room_again(reactor, run_until, busy):
    made = outcome_of(SocketStream.connect(reactor, *busy.getsockname()))
    reactor.iterate(0)
    assert not made
    busy.accept()[0].close()
    run_until(lambda: made)
    with closing(made[0]) as stream, busy.accept()[0] as peer:
        stream.write(b"hello")
        assert peer.recv(9) == b"hello"


@pytest.mark.slow
def test_a_refusal_may_come_late(reactor, run_until, busy):
    made = outcome_of(SocketStream.connect(reactor, *busy.getsockname()))
    reactor.iterate(0)
    busy.close()
    run_until(lambda: made)
    assert made[0].check(ConnectionRefusedError)


def test_an_attempt_that_is_cancelled_leaves_no_socket(reactor, busy):
    before = set(os.listdir("/proc/self/fd"))
    attempt = Deferred.fromCoroutine(SocketStream.connect(reactor, *busy.getsockname()))
    reactor.iterate(0)
    failures = []
    attempt.addErrback(failures.append).cancel()
    assert failures[0].check(CancelledError)
    assert not reactor.getWriters()
    assert set(os.listdir("/proc/self/fd")) <= before


def test_more_than_the_socket_holds_arrives_whole(reactor, run_until, ends):
    stream, peer = ends
    sent, received = bytes(range(256)) * 40_000, bytearray()
    stream.write(sent)
    peer.setblocking(False)

    def has_all():
        with suppress(BlockingIOError):
            while data := peer.recv(1 << 20):
                received.extend(data)
        return len(received) >= len(sent)

    run_until(has_all)
    assert received == sent
    assert not reactor.getWriters()


def test_an_answer_is_read_although_the_server_has_closed_without_reading(run_until, ends):
    stream, peer = ends
    stream.write(bytes(10_000_000))
    peer.sendall(b"too large")
    peer.close()

    async def read_twice():
        return await stream.read(), await stream.read()

    found = outcome_of(read_twice())
    run_until(lambda: found)
    assert found == [(b"too large", b"")]


def test_an_ipv6_server_is_reached(reactor, run_until):
    with ExitStack() as stack:
        try:
            server = stack.enter_context(socket.create_server(("::1", 0), family=socket.AF_INET6))
        except OSError:
            pytest.skip("this machine has no IPv6")
        made = outcome_of(SocketStream.connect(reactor, "::1", server.getsockname()[1]))
        run_until(lambda: made)
        made[0].close()
        assert stack.enter_context(server.accept()[0]).recv(1) == b""
