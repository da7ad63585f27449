"""Metrics on their way to statsd, over real UDP sockets on loopback."""

import errno
import socket
from collections.abc import Callable, Iterator

import pytest
from twisted.internet.task import Clock

from serfd.base.metrics import Metrics
from serfd.system.net.reactor import MonotonicReactor
from serfd.system.telemetry.sinks import RETRY_MAX, WAITING_MAX
from serfd.system.telemetry.statsd import DATAGRAM_MAX, LOOK_UP_INTERVAL, Statsd, datagrams
from tests.system.telemetry.names import Names


@pytest.fixture
def udp() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as bound:
        bound.bind(("127.0.0.1", 0))
        bound.settimeout(10)
        yield bound


@pytest.mark.parametrize(
    ("sizes", "packed"),
    [
        ([], []),
        ([700, 700], [1400]),
        ([700, 701], [700, 701]),
        ([1400, 1, 1399, 1], [1400, 1400, 1]),
        ([1500, 10], [1500, 10]),
    ],
)
def test_datagrams_are_filled_and_no_line_is_split(sizes: list[int], packed: list[int]) -> None:
    assert DATAGRAM_MAX == 1400
    lines = [b"%d" % number * size for number, size in enumerate(sizes)]
    found = list(datagrams(lines))
    assert b"".join(found) == b"".join(lines)
    assert list(map(len, found)) == packed


@pytest.mark.parametrize(
    ("family", "host"),
    [
        (socket.AF_INET, "127.0.0.1"),
        (socket.AF_INET6, "[::1]"),
        (socket.AF_INET, "localhost"),
    ],
)
def test_lines_reach_statsd_in_datagrams(
    family: socket.AddressFamily,
    host: str,
    metrics: Metrics,
    reactor: MonotonicReactor,
    run_until: Callable[[Callable[[], object]], None],
) -> None:
    with socket.socket(family, socket.SOCK_DGRAM) as bound:
        bound.bind(("::1" if family == socket.AF_INET6 else "127.0.0.1", 0))
        bound.settimeout(0)
        statsd = Statsd(f"{host}:{bound.getsockname()[1]}", metrics, reactor)
        received: list[bytes] = []

        def arrived() -> bool:
            try:
                received.append(bound.recv(65536))
            except BlockingIOError:
                return False
            return True

        statsd.send([b"a:1|c\n", b"b:2|c\n"])
        run_until(arrived)
        statsd.send([b"x" * 1399 + b"\n", b"d:4|c\n"])
        run_until(arrived)
        run_until(arrived)
        assert received == [b"a:1|c\nb:2|c\n", b"x" * 1399 + b"\n", b"d:4|c\n"]
        statsd.stop()
    assert metrics.counters == {}


def test_a_statsd_that_has_moved_is_found_again(
    udp: socket.socket, clock: Clock, metrics: Metrics
) -> None:
    port = udp.getsockname()[1]
    names = Names(clock, "127.0.0.77")
    statsd = Statsd(f"statsd:{port}", metrics, names)
    statsd.send([b"elsewhere:1|c\n"])
    clock.advance(0)
    names.addresses = ["127.0.0.78", "127.0.0.77"]
    clock.advance(LOOK_UP_INTERVAL)
    statsd.send([b"elsewhere:1|c\n"])  # the old address is still among the new ones
    clock.advance(0)
    names.addresses = ["127.0.0.1"]
    clock.advance(LOOK_UP_INTERVAL - 1)
    statsd.send([b"elsewhere:1|c\n"])
    assert names.lookups == 2
    clock.advance(1)
    statsd.send([b"elsewhere:1|c\n"])  # it begins the lookup, and does not wait for it
    clock.advance(0)
    statsd.send([b"a:1|c\n"])
    assert udp.recv(65536) == b"a:1|c\n"
    assert names.lookups == 3
    statsd.stop()


def test_lines_wait_until_the_name_is_resolved_and_the_oldest_are_dropped(
    udp: socket.socket, clock: Clock, metrics: Metrics, caplog: pytest.LogCaptureFixture
) -> None:
    names = Names(clock)
    port = udp.getsockname()[1]
    statsd = Statsd(f"statsd:{port}", metrics, names)
    for number in range(WAITING_MAX + 5):
        statsd.send([b"%d:1|c\n" % number])
    statsd.send([b"last:1|c\n"] * 2)
    clock.advance(0)
    assert metrics.counters == {"agent.statsd.dropped": 7}
    assert names.lookups == 1
    assert caplog.messages == [
        f"Cannot send metrics to statsd at statsd:{port}, retrying: lookup statsd: no such host"
    ]
    names.addresses = ["127.0.0.1"]
    clock.advance(RETRY_MAX)
    statsd.send([b"a:1|c\n"])
    clock.advance(0)
    assert udp.recv(65536).startswith(b"8:1|c\n")
    statsd.stop()


def test_lines_that_the_system_refuses_are_counted_and_the_outage_is_logged_once(
    clock: Clock, metrics: Metrics, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    names = Names(clock, "127.255.255.255")  # a broadcast address, which is not allowed
    statsd = Statsd("broadcast:8125", metrics, names)
    for _ in range(3):
        statsd.send([b"a:1|c\n", b"b:1|c\n"])
        clock.advance(0)
    assert metrics.counters == {"agent.statsd.dropped": 6}
    names.addresses = ["127.0.0.1"]
    clock.advance(LOOK_UP_INTERVAL)
    statsd.send([b"a:1|c\n"])  # still to the old address
    clock.advance(0)
    statsd.send([b"a:1|c\n"])
    assert caplog.messages == [
        "Cannot send metrics to statsd at broadcast:8125, retrying: Permission denied",
        "Sending metrics to statsd at broadcast:8125 again",
    ]
    statsd.stop()


def test_a_socket_that_the_system_refuses_is_reported_and_opened_later(
    udp: socket.socket, clock: Clock, metrics: Metrics, caplog: pytest.LogCaptureFixture
) -> None:
    def no_socket(*_: object) -> None:
        raise OSError(errno.ENFILE, "Too many open files in system")

    statsd = Statsd(f"statsd:{udp.getsockname()[1]}", metrics, Names(clock, "127.0.0.1"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "socket", no_socket)
        statsd.send([b"a:1|c\n"])
        clock.advance(0)
    assert "Too many open files in system" in caplog.text
    clock.advance(RETRY_MAX)
    statsd.send([b"b:1|c\n"])
    clock.advance(0)
    assert udp.recv(65536) == b"a:1|c\nb:1|c\n"
    statsd.stop()


def test_a_stop_ends_the_lookup_without_a_warning(
    clock: Clock, metrics: Metrics, caplog: pytest.LogCaptureFixture
) -> None:
    names = Names(clock)
    statsd = Statsd("statsd:8125", metrics, names)
    statsd.send([b"a:1|c\n"])
    statsd.stop()
    clock.advance(RETRY_MAX)
    statsd.send([b"b:1|c\n"])
    assert names.lookups == 1
    assert caplog.messages == []
