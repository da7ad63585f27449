"""Metrics on their way to statsite, over real TCP connections on loopback or in virtual time."""

import socket
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any

import pytest
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from serfd.base.metrics import Metrics
from serfd.system.net.reactor import MonotonicReactor
from serfd.system.telemetry.sinks import WAITING_MAX
from serfd.system.telemetry.statsite import Statsite
from tests.system.telemetry.names import Names

RunUntil = Callable[[Callable[[], object]], None]


class Server:
    """A statsite that accepts a connection and reads only when the test wants it to."""

    def __init__(self, port: int = 0) -> None:
        self._listening = socket.socket()
        self._listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._listening.bind(("127.0.0.1", port))
        self._listening.listen()
        self._listening.settimeout(0)
        self.connection: socket.socket | None = None
        self.received = b""

    @property
    def port(self) -> int:
        port: int = self._listening.getsockname()[1]
        return port

    def read(self) -> bool:
        """Read what has arrived. Returns whether the peer has closed the connection."""
        try:
            if self.connection is None:
                self.connection, _ = self._listening.accept()
                self.connection.settimeout(0)
            while piece := self.connection.recv(1 << 20):
                self.received += piece
        except BlockingIOError:
            return False
        return True

    def has(self, data: bytes) -> bool:
        self.read()
        return self.received == data

    def hang_up(self) -> None:
        """Close the connection; the next one is accepted."""
        assert self.connection is not None
        self.connection.close()
        self.connection, self.received = None, b""

    def close(self) -> None:
        if self.connection is not None:
            self.connection.close()
        self._listening.close()


@pytest.fixture
def server() -> Iterator[Server]:
    made = Server()
    yield made
    made.close()


def test_lines_reach_statsite_over_one_connection(
    server: Server, metrics: Metrics, reactor: MonotonicReactor, run_until: RunUntil
) -> None:
    statsite = Statsite(f"127.0.0.1:{server.port}", metrics, reactor)
    statsite.send([b"a:1|c\n"])
    statsite.send([b"b:1|c\n", b"c:1|c\n"])
    run_until(lambda: server.has(b"a:1|c\nb:1|c\nc:1|c\n"))
    statsite.send([b"d:1|c\n"])
    done: list[object] = []
    statsite.stop().addCallback(done.append)
    run_until(lambda: done)
    assert server.read()
    assert server.received.endswith(b"d:1|c\n")
    assert metrics.counters == {}


@pytest.mark.slow
def test_a_statsite_that_starts_later_receives_the_lines_that_waited(
    metrics: Metrics,
    reactor: MonotonicReactor,
    port: int,
    run_until: RunUntil,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO")
    statsite = Statsite(f"127.0.0.1:{port}", metrics, reactor)
    for number in range(WAITING_MAX + 3):
        statsite.send([b"%d:1|c\n" % number])
    run_until(lambda: caplog.records)
    server = Server(port)
    expected = b"".join(b"%d:1|c\n" % number for number in range(3, WAITING_MAX + 3))
    run_until(lambda: server.has(expected))
    assert metrics.counters == {"agent.statsite.dropped": 3}
    first, last = caplog.messages
    assert first.startswith(f"Cannot send metrics to statsite at 127.0.0.1:{port}, retrying: ")
    assert "refused" in first
    assert last == f"Sending metrics to statsite at 127.0.0.1:{port} again"
    statsite.stop()
    server.close()


def test_a_lost_connection_is_opened_again(
    server: Server,
    metrics: Metrics,
    reactor: MonotonicReactor,
    run_until: RunUntil,
    caplog: pytest.LogCaptureFixture,
) -> None:
    statsite = Statsite(f"127.0.0.1:{server.port}", metrics, reactor)
    statsite.send([b"a:1|c\n"])
    run_until(lambda: server.has(b"a:1|c\n"))
    server.hang_up()
    run_until(lambda: "Cannot send metrics" in caplog.text)
    statsite.send([b"b:1|c\n"])
    run_until(lambda: server.has(b"b:1|c\n"))
    statsite.stop()


@pytest.mark.slow
def test_a_statsite_that_does_not_read_costs_bounded_memory(
    server: Server, metrics: Metrics, reactor: MonotonicReactor, run_until: RunUntil
) -> None:
    statsite = Statsite(f"127.0.0.1:{server.port}", metrics, reactor)
    line = b"x" * 999 + b"\n"
    statsite.send([line])
    run_until(lambda: server.has(line))
    sent = 1

    def drops_lines() -> bool:
        nonlocal sent
        sent += 100
        statsite.send([line] * 100)
        return bool(metrics.counters)

    run_until(drops_lines)
    dropped = int(metrics.counters["agent.statsite.dropped"])
    # When the server reads again, it receives every line that was not dropped.
    run_until(lambda: server.has(line * (sent - dropped)))
    statsite.stop()


class Connector:
    """The connector of an attempt that is about to be refused."""

    def __init__(self, refusal: Any) -> None:
        self.disconnect = refusal.cancel


class RefusingReactor(Clock):
    """Virtual time; every connection is refused."""

    def __init__(self) -> None:
        super().__init__()
        self.names = Names(self, "10.0.0.1", "10.0.0.2")
        self.nameResolver = self.names
        self.attempts: list[tuple[float, str, int]] = []
        """Time, host and port of each."""

    def connectTCP(self, host: str, port: int, factory: Any, timeout: float, **_: Any) -> Connector:
        self.attempts.append((self.seconds(), host, port))
        refused = Failure(ConnectionRefusedError())
        return Connector(self.callLater(0, factory.clientConnectionFailed, None, refused))


def test_attempts_become_less_frequent_and_take_one_address_after_the_other(
    metrics: Metrics,
) -> None:
    reactor = RefusingReactor()
    statsite = Statsite("statsite", metrics, reactor)
    statsite.send([b"a:1|c\n"])
    for _ in range(1000):
        reactor.advance(0.1)
        statsite.send([b"a:1|c\n"])
    times = [round(at) for at, _, _ in reactor.attempts]
    assert [later - sooner for sooner, later in pairwise(times)] == [1, 2, 4, 8, 16, 30, 30]
    assert [host for _, host, _ in reactor.attempts[:3]] == ["10.0.0.1", "10.0.0.2", "10.0.0.1"]
    assert {port for _, _, port in reactor.attempts} == {8125}
    statsite.stop()
    assert reactor.getDelayedCalls() == []


def test_a_name_that_does_not_resolve_is_looked_up_again_until_stop(
    metrics: Metrics, caplog: pytest.LogCaptureFixture
) -> None:
    reactor = RefusingReactor()
    reactor.names.addresses = []
    statsite = Statsite("statsite", metrics, reactor)
    statsite.send([b"a:1|c\n"])
    reactor.pump([0.1] * 20)
    assert reactor.names.lookups == 2
    assert caplog.messages == [
        "Cannot send metrics to statsite at statsite, retrying: lookup statsite: no such host"
    ]
    done: list[object] = []
    statsite.stop().addCallback(done.append)
    assert done
    reactor.pump([1.0] * 60)
    assert reactor.names.lookups == 2


@pytest.mark.parametrize(
    ("address", "attempts"), [("10.0.0.1", 1), ("statsite", 0)], ids=["connecting", "looking up"]
)
def test_a_stop_ends_the_attempts(metrics: Metrics, address: str, attempts: int) -> None:
    reactor = RefusingReactor()
    statsite = Statsite(address, metrics, reactor)
    statsite.send([b"a:1|c\n"])
    done: list[object] = []
    statsite.stop().addCallback(done.append)
    assert done
    reactor.pump([1.0] * 60)
    assert len(reactor.attempts) == attempts
