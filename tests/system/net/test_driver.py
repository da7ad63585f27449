"""The driver: it passes inputs to the protocol, carries out effects, and sets one alarm."""

import errno
import logging
import random
import socket
import time
from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionDone, ConnectionRefusedError
from twisted.internet.task import deferLater
from twisted.internet.testing import FakeDatagramTransport, MemoryReactorClock, StringTransport
from twisted.python.failure import Failure
from twisted.test.iosim import FakeTransport, connect

from serfd.base.errors import CommandError
from serfd.base.metrics import Metrics
from serfd.config.load import load
from serfd.events import Event, MemberEvent, MemberEventKind, Query, QueryDone
from serfd.protocol.effects import (
    Address,
    Command,
    SaveKeyring,
    SendPacket,
    StreamId,
    WriteSnapshot,
)
from serfd.protocol.gossip.peer import State
from serfd.protocol.gossip.questions import Question
from serfd.protocol.serf.node import Node
from serfd.protocol.serf.query_values import EVERYBODY, QueryParams
from serfd.protocol.wire import serf_messages
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.serf_messages import QueryResponse
from serfd.protocol.wire.swim_messages import (
    Ack,
    Alive,
    IndirectPing,
    Message,
    Ping,
    Suspect,
    encode,
)
from serfd.system.net.driver import CLOSE_GRACE, Driver, KeyringSaver
from serfd.system.net.transport import PACKET_MAX, AcceptFactory, PacketProtocol
from serfd.system.storage.disk_deadline import WRITE_TIME_MAX
from serfd.system.storage.queued_output import BATCH
from serfd.system.storage.snapshot_file import SnapshotFile
from tests.system.storage.threads import Threads

CONFIG = load([], flags={"profile": "local", "disable_coordinates": True})
VERSIONS = b"\1\5\2\2\5\5"
HERE = socket.inet_aton("127.0.0.1")
PEER = Address("127.0.0.1", 17002)


def make_node(
    name: str = "a",
    *,
    now: float = 0.0,
    port: int = 17001,
    kind: type[Node] = Node,
) -> Node:
    return kind(
        CONFIG,
        name=name,
        addr=HERE,
        port=port,
        keyring=Keyring(),
        now=now,
        rng=random.Random(1),
        nonce=lambda: bytes(12),
    )


def alive(name: str, *, port: int = PEER.port) -> bytes:
    return encode(Alive(1, name, HERE, port, b"", VERSIONS))


def messages(data: bytes) -> list[Message]:
    found, faults = PacketCodec(Envelope()).open(data)
    assert faults == []
    return found


class Harness:
    """A driver on Twisted's fake reactor and transports, with everything it published and sent."""

    def __init__(
        self,
        name: str = "a",
        *,
        kind: type[Node] = Node,
        strict: bool = True,
        is_ipv6: bool = False,
        save_keyring: KeyringSaver | None = None,
    ) -> None:
        self.reactor = MemoryReactorClock()
        self.udp = FakeDatagramTransport()
        self.events: list[Event] = []
        self.node = make_node(name, kind=kind)
        save_keyring = save_keyring or (lambda keys: deferLater(self.reactor, 0))
        self.driver = Driver(self.node, self.reactor, save_keyring=save_keyring, strict=strict)
        self.is_ipv6 = is_ipv6
        self.listener: Callable[[Event], object] = lambda event: None

    def publish(self, event: Event) -> None:
        self.events.append(event)
        self.listener(event)

    def start(self) -> Harness:
        self.driver.start(self.udp, self.publish, is_ipv6=self.is_ipv6)
        return self

    def member_events(self) -> list[tuple[MemberEventKind, str]]:
        return [
            (event.kind, member.name)
            for event in self.events
            if isinstance(event, MemberEvent)
            for member in event.members
        ]

    def accept(self) -> tuple[Any, Pipe]:
        """Let a peer connect, and return the driver's end of the connection."""
        link = AcceptFactory(self.driver).buildProtocol(None)
        pipe = Pipe(peerAddress=IPv4Address("TCP", "127.0.0.1", 40_000))
        link.makeConnection(pipe)
        return link, pipe


class Pipe(StringTransport):
    """The transport of an accepted connection."""

    no_delay = aborted = False

    def abortConnection(self) -> None:
        self.aborted = True
        super().abortConnection()

    def setTcpNoDelay(self, enabled: bool) -> None:
        self.no_delay = enabled


def result_of(deferred: Deferred[Any]) -> Any:
    """Return the result of a Deferred that has fired, or the exception of its failure."""
    found: list[Any] = []
    deferred.addCallbacks(found.append, lambda failure: found.append(failure.value))
    assert found, "the Deferred has not fired"
    return found[0]


# Effects


def test_effects_wait_until_the_driver_has_a_socket():
    harness = Harness()
    assert harness.events == []
    harness.start()
    assert harness.member_events() == [(MemberEventKind.JOIN, "a")]


@pytest.mark.parametrize(
    ("is_ipv6", "host"), [(False, "127.0.0.1"), (True, "::ffff:127.0.0.1")], ids=["IPv4", "IPv6"]
)
def test_packets_are_sent_to_an_address_of_the_sockets_family(is_ipv6, host):
    harness = Harness(is_ipv6=is_ipv6).start()
    harness.driver.packet_received(encode(Ping(7, "a")), PEER)
    [(data, to)] = harness.udp.written
    assert messages(data)[0] == Ack(7)
    assert to == (host, PEER.port)


def test_a_received_packet_can_cause_an_event():
    harness = Harness().start()
    harness.driver.packet_received(alive("b"), PEER)
    assert harness.member_events() == [(MemberEventKind.JOIN, "a"), (MemberEventKind.JOIN, "b")]


def test_a_member_that_joins_is_dated_by_the_wall_clock():
    harness = Harness().start()
    before = time.time()
    harness.driver.packet_received(alive("b"), PEER)
    member = harness.node.member("b")
    assert member is not None
    assert member.since is not None
    assert before - 1 < member.since < time.time() + 1


class Unreachable(FakeDatagramTransport):
    """A socket that cannot send to some ports."""

    def __init__(self, *ports: int) -> None:
        super().__init__()
        self.ports = ports

    def write(self, packet: bytes, addr: Any) -> None:  # type: ignore[override]
        if addr[1] in self.ports:
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        super().write(packet, addr)


def test_an_unreachable_address_does_not_delay_packets_to_others(caplog):
    caplog.set_level(logging.DEBUG, logger="serfd.agent")
    logging.getLogger("serfd").propagate = True
    harness = Harness()
    harness.udp = Unreachable(1, 3)
    harness.start()
    for port in (1, 2, 3, 4):
        harness.driver.packet_received(alive(f"n{port}", port=port), PEER)
    harness.reactor.pump([0.05] * 100)
    assert {to[1] for _, to in harness.udp.written} == {2, 4}
    assert harness.driver.send_errors > 0
    assert "Network is unreachable" in caplog.text
    assert harness.driver.internal_errors == 0


def test_a_probe_that_cannot_be_sent_becomes_indirect_immediately():
    harness = Harness()
    harness.udp = Unreachable(1)
    harness.start()
    for port in (1, 2, 3):
        harness.driver.packet_received(alive(f"n{port}", port=port), PEER)
    is_indirect = False
    while not is_indirect:
        assert harness.reactor.seconds() < 30.0
        harness.udp.written.clear()
        harness.reactor.advance(0.01)
        sent = [m for data, _ in harness.udp.written for m in messages(data)]
        for ping in sent:
            if isinstance(ping, Ping):
                harness.driver.packet_received(encode(Ack(ping.seq)), PEER)
        is_indirect = any(isinstance(m, IndirectPing) and m.node == "n1" for m in sent)
    probe = harness.node.memberlist.prober._probe
    assert probe is not None
    assert probe.peer.name == "n1"
    assert harness.reactor.seconds() - probe.started < 0.02
    assert harness.driver.internal_errors == 0


class Breaking(FakeDatagramTransport):
    """A socket that raises `error` for one port."""

    def __init__(self, port: int, error: Exception) -> None:
        super().__init__()
        self.port, self.error = port, error

    def write(self, packet: bytes, addr: Any) -> None:  # type: ignore[override]
        if addr[1] == self.port:
            raise self.error
        super().write(packet, addr)


def alarm_is_set(harness: Harness) -> bool:
    """Whether the one alarm is set for the node's next timer."""
    [alarm] = harness.reactor.getDelayedCalls()
    return alarm.getTime() == pytest.approx(harness.node.next_wakeup())


@pytest.mark.parametrize(
    ("error", "send_errors", "internal_errors"),
    [(OSError("message too long"), 1, 0), (ZeroDivisionError(), 0, 1)],
    ids=["a packet longer than UDP carries", "a bug"],
)
def test_a_packet_that_cannot_be_sent_stops_neither_others_nor_the_clock(
    caplog, error, send_errors, internal_errors
):
    logging.getLogger("serfd").propagate = True
    harness = Harness(strict=False)
    harness.udp = Breaking(PEER.port, error)
    harness.start()
    harness.driver.packet_received(encode(Ping(1, "a")), PEER)
    harness.driver.packet_received(encode(Ping(2, "a")), Address("127.0.0.1", 17003))
    assert [to[1] for _, to in harness.udp.written] == [17003]
    assert alarm_is_set(harness)
    assert harness.driver.send_errors == send_errors
    assert harness.driver.internal_errors == internal_errors
    assert caplog.text.count("An effect failed by an internal error: SendPacket") == internal_errors


def test_a_listener_that_raises_stops_neither_later_effects_nor_the_clock(caplog):
    logging.getLogger("serfd").propagate = True
    harness = Harness(strict=False)

    def broken(event: Event) -> None:
        raise ZeroDivisionError

    harness.listener = broken
    harness.start()
    for name in ("b", "c"):
        harness.driver.packet_received(alive(name), PEER)
    assert harness.member_events() == [(MemberEventKind.JOIN, name) for name in "abc"]
    assert alarm_is_set(harness)
    assert harness.driver.internal_errors == 3
    # All three in the same second are logged once.
    assert caplog.text.count("An effect failed by an internal error: Emit") == 1
    harness.udp.written.clear()
    harness.reactor.pump([0.1] * 30)
    assert harness.udp.written != []


@pytest.mark.parametrize("error", [socket.gaierror(-2, "Name or service not known"), TypeError()])
def test_a_join_fails_if_no_stream_can_be_opened(caplog, error):
    logging.getLogger("serfd").propagate = True
    harness = Harness(strict=False).start()

    def refuse(*args: Any, **kwargs: Any) -> Any:
        raise error

    harness.reactor.connectTCP = refuse  # type: ignore[method-assign]
    joining = harness.driver.run(harness.node.join, [Address("fe80::1%zz", 7946)])
    contacted, [failure] = result_of(joining)
    assert contacted == 0
    assert failure.startswith("Failed to join fe80::1%zz: dial tcp [fe80::1%zz]:7946: ")
    assert alarm_is_set(harness)


class Saving(Node):
    """A node that saves its keyring when a packet arrives, and records the outcome."""

    saved: str | None = "not reported"

    def packet_received(self, now: float, data: bytes, source: Address) -> None:
        self._effects.append(SaveKeyring((b"k" * 16, b"l" * 16)))

    def keyring_saved(self, now: float, error: str | None) -> None:
        self.saved = error


@pytest.mark.parametrize("outcome", [None, "cannot write the keyring file: read-only"])
def test_the_keyring_is_saved_and_the_outcome_reported_to_the_node(outcome: str | None) -> None:
    saved: list[tuple[bytes, ...]] = []

    written = Deferred()

    def save(keys):
        saved.append(keys)
        return written

    harness = Harness(kind=Saving, save_keyring=save).start()
    harness.driver.packet_received(b"", PEER)
    assert saved == [(b"k" * 16, b"l" * 16)]
    assert harness.node.saved == "not reported"
    written.callback(outcome)
    assert harness.node.saved == outcome  # type: ignore[attr-defined]


def test_a_command_ends_only_when_the_keys_that_changed_meanwhile_are_saved():
    # A join can change the primary key, and a restart right after it must find that key.
    written = Deferred()
    harness = Harness(kind=Saving, save_keyring=lambda keys: written).start()
    harness.driver.packet_received(b"", PEER)
    ended = []
    harness.driver.run(harness.node.join, [], replay=False).addBoth(ended.append)
    assert ended == []
    written.callback(None)
    assert len(ended) == 1


def test_what_a_timer_logs_is_one_write_that_precedes_its_packets():
    class Output:
        def write(self, data):
            written.append((data, len(harness.udp.written)))

    class Logging(Node):
        def wake(self, now):
            BATCH.write(output, b"one\n")
            super().wake(now)
            BATCH.write(output, b"two\n")

    written, output = [], Output()
    harness = Harness(kind=Logging).start()
    harness.driver.packet_received(alive("b"), PEER)
    harness.reactor.advance(0.1)
    assert written[0] == (b"one\ntwo\n", 0)
    assert harness.udp.written


def test_a_bug_in_saving_the_keyring_is_reported_to_the_node() -> None:
    def broken(keys: tuple[bytes, ...]) -> str | None:
        raise ZeroDivisionError

    harness = Harness(kind=Saving, save_keyring=broken, strict=False).start()
    harness.driver.packet_received(b"", PEER)
    assert harness.node.saved == "internal error, see the log"  # type: ignore[attr-defined]


class Leaving(Node):
    """A node that records a leave when a packet arrives, and then tells its sender."""

    def packet_received(self, now: float, data: bytes, source: Address) -> None:
        self._effects += [WriteSnapshot(("leave",), sync=True), SendPacket(b"bye", source)]


@pytest.mark.parametrize("hangs", [False, True])
def test_nobody_hears_of_a_leave_before_the_disk_has_it_or_hangs(tmp_path, hangs):
    harness, path = Harness(kind=Leaving), tmp_path / "snapshot"
    threads = Threads(harness.reactor)
    snapshot = SnapshotFile(str(path), harness.reactor, threads.defer, Metrics())
    harness.driver = Driver(harness.node, harness.reactor, snapshot=snapshot, strict=True)
    threads.hang = True
    harness.start().driver.packet_received(b"", PEER)
    harness.reactor.advance(WRITE_TIME_MAX - 1)
    assert harness.udp.written == []
    if hangs:
        harness.reactor.advance(1)
    else:
        threads.run()
    assert [packet for packet, _ in harness.udp.written] == [b"bye"]
    stopped = []
    harness.driver.stop().addCallback(stopped.append)
    assert stopped == []
    threads.run()
    assert (stopped, path.read_text()) == ([None], "leave\n")


def test_a_strict_driver_raises_a_bug_in_an_effect():
    harness = Harness()
    harness.udp = Breaking(PEER.port, ZeroDivisionError())
    harness.start()
    with pytest.raises(ZeroDivisionError):
        harness.driver.packet_received(encode(Ping(1, "a")), PEER)
    assert alarm_is_set(harness)


# Time


class Stuck(Node):
    """A node with a bug in its timers."""

    def wake(self, now: float) -> None:
        super().wake(now)
        raise ZeroDivisionError


def test_the_watchdog_is_notified_while_the_nodes_timers_run():
    harness = Harness().start()
    beats: list[float] = []
    harness.driver.watch(5.0, lambda: beats.append(harness.reactor.seconds()))
    harness.reactor.pump([0.5] * 60)
    assert beats == pytest.approx([0.5, 5.5, 10.5, 15.5, 20.5, 25.5])
    assert alarm_is_set(harness) or harness.reactor.getDelayedCalls()[0].getTime() == 30.5


def test_the_watchdog_is_not_notified_if_the_nodes_timers_fail():
    harness = Harness(kind=Stuck, strict=False).start()
    beats: list[float] = []
    harness.driver.watch(5.0, lambda: beats.append(harness.reactor.seconds()))
    harness.reactor.pump([0.5] * 60)
    assert beats == []
    assert harness.driver.internal_errors > 0


def test_there_is_one_alarm_for_the_nodes_next_timer():
    harness = Harness().start()
    for _ in range(50):
        [alarm] = harness.reactor.getDelayedCalls()
        assert alarm.getTime() == pytest.approx(harness.node.next_wakeup())
        harness.driver.packet_received(alive(f"n{random.Random(_).random()}"), PEER)
        harness.reactor.advance(0.01)
    [alarm] = harness.reactor.getDelayedCalls()


def test_a_node_is_woken_for_its_timers():
    harness = Harness().start()
    harness.driver.packet_received(alive("b"), PEER)
    harness.udp.written.clear()
    harness.reactor.pump([0.1] * 30)
    pings = [m for data, _ in harness.udp.written for m in messages(data) if isinstance(m, Ping)]
    assert [ping.node for ping in pings][:1] == ["b"]


class Probed:
    """A driver on a real socket and a clock set by the test, and a member that it probes."""

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor
        self.node = make_node(now=reactor.now)
        self.driver = Driver(self.node, reactor, strict=True)
        port = reactor.listenUDP(
            0, PacketProtocol(self.driver), "127.0.0.1", maxPacketSize=PACKET_MAX
        )
        self.address = ("127.0.0.1", port.getHost().port)
        self.peer = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.peer.bind(("127.0.0.1", 0))
        self.peer.setblocking(False)
        self.received: list[Message] = []
        self.driver.start(port, lambda event: None, is_ipv6=False)
        self.send(Alive(1, "b", HERE, self.peer.getsockname()[1], b"", VERSIONS))

    def send(self, message: Message) -> None:
        """Send a message from the member; it waits in the driver's socket."""
        self.peer.sendto(encode(message), self.address)

    def pass_time(self, seconds: float, *, until: Callable[[], object] = lambda: False) -> None:
        """Let time pass in small steps, for at most `seconds` or until the condition is true."""
        for _ in range(int(seconds / 0.01)):
            self.reactor.now += 0.01
            self.turn(2)
            if until():
                return

    def turn(self, count: int) -> None:
        for _ in range(count):
            self.reactor.turn()
        while True:
            try:
                self.received += messages(self.peer.recv(65_536))
            except BlockingIOError:
                return

    def ping(self) -> Ping | None:
        """Return the first ping that the member received."""
        return next((m for m in self.received if isinstance(m, Ping)), None)

    @property
    def state(self) -> State:
        member = self.node.memberlist.table.get("b")
        assert member is not None
        return member.state


@pytest.fixture
def probed(hand_turned):
    probed = Probed(hand_turned)
    probed.pass_time(5, until=probed.ping)
    assert probed.ping() is not None
    yield probed
    probed.driver.stop()
    probed.peer.close()


def test_after_a_stall_a_waiting_ack_is_read_before_timers_fire(probed):
    ping = probed.ping()
    probed.send(Ack(ping.seq))
    # Much longer than the timeouts of a probe.
    probed.reactor.now += 5
    probed.turn(3)
    assert probed.state is State.ALIVE
    assert not any(isinstance(m, Suspect | IndirectPing) for m in probed.received)
    assert probed.node.stats()["health_score"] == "0"


def test_after_a_stall_without_an_ack_the_member_is_suspected(probed):
    probed.reactor.now += 5
    probed.turn(3)
    assert probed.state is State.SUSPECT


def test_a_member_that_answers_is_never_suspected_despite_stalls(probed):
    rng = random.Random(1)
    for _ in range(40):
        while (ping := probed.ping()) is not None:
            probed.received.remove(ping)
            probed.send(Ack(ping.seq))
        probed.reactor.now += rng.choice([0.01, 0.3, 1.5, 3])
        probed.turn(2)
        assert probed.state is State.ALIVE
    assert not any(isinstance(m, Suspect) for m in probed.received)


# Streams and commands


def exchange(caller: Harness, answerer: Harness) -> tuple[FakeTransport, FakeTransport]:
    """Connect the caller's new stream to the other driver, and deliver all bytes."""
    *_, (host, port, factory, _timeout, _bind) = caller.reactor.tcpClients
    assert (host, port) == PEER
    client = factory.buildProtocol(None)
    server = AcceptFactory(answerer.driver).buildProtocol(None)
    here, there = IPv4Address("TCP", "127.0.0.1", 40_000), IPv4Address("TCP", *PEER)
    ends = (
        FakeTransport(server, isServer=True, hostAddress=there, peerAddress=here),
        FakeTransport(client, isServer=False, hostAddress=here, peerAddress=there),
    )
    connect(server, ends[0], client, ends[1]).flush()
    return ends


def test_a_join_opens_a_stream_and_returns_the_number_of_answers():
    a, b = Harness("a").start(), Harness("b").start()
    joining = a.driver.run(a.node.join, [PEER])
    ends = exchange(a, b)
    assert result_of(joining) == (1, ())
    assert (MemberEventKind.JOIN, "b") in a.member_events()
    assert (MemberEventKind.JOIN, "a") in b.member_events()
    assert all(end.disconnected for end in ends)
    # Neither streams nor their timeouts remain.
    for harness in (a, b):
        assert len(harness.reactor.getDelayedCalls()) == 1


def test_a_refused_join_returns_the_reason():
    harness = Harness().start()
    joining = harness.driver.run(harness.node.join, [PEER])
    [(_, _, factory, _, _)] = harness.reactor.tcpClients
    refused = ConnectionRefusedError(errno.ECONNREFUSED, "x")
    factory.clientConnectionFailed(None, Failure(refused))  # type: ignore[arg-type]
    assert result_of(joining) == (
        0,
        ("Failed to join 127.0.0.1: dial tcp 127.0.0.1:17002: connect: connection refused",),
    )


def test_a_join_that_times_out_closes_its_connection():
    harness = Harness().start()
    joining = harness.driver.run(harness.node.join, [PEER])
    [connector] = harness.reactor.connectors
    harness.reactor.pump([0.1] * 20)
    assert result_of(joining) == (0, ("Failed to join 127.0.0.1: i/o timeout",))
    assert connector._disconnected


def test_a_rejected_command_fails_its_deferred():
    harness = Harness().start()
    updated = harness.driver.run(harness.node.update_tags, {"a": "x" * 600})
    assert isinstance(result_of(updated), CommandError)


def test_an_invalid_stream_is_closed_and_aborted_if_the_peer_keeps_it_open():
    harness = Harness().start()
    link, pipe = harness.accept()
    assert pipe.no_delay
    link.dataReceived(b"\xff")
    assert pipe.disconnecting
    assert not pipe.aborted
    link.dataReceived(b"\xff" * 1000)  # ignored
    harness.reactor.pump([0.5] * int(CLOSE_GRACE / 0.5 + 1))
    assert pipe.aborted
    assert harness.node.stats()["dropped_input"] == "1"


def test_the_end_of_a_stream_is_told():
    harness, told = Harness().start(), []
    harness.driver.after_stream = lambda: told.append("ended")
    link, _ = harness.accept()
    assert told == []
    link.connectionLost(Failure(ConnectionDone()))
    assert told == ["ended"]


def test_a_closed_stream_leaves_no_timer():
    harness = Harness().start()
    link, pipe = harness.accept()
    link.dataReceived(b"\xff")
    link.connectionLost(Failure(ConnectionDone()))
    harness.reactor.pump([0.5] * 30)
    assert not pipe.aborted
    assert len(harness.reactor.getDelayedCalls()) == 1


def test_a_stop_aborts_streams_and_fails_commands():
    harness = Harness().start()
    harness.driver.packet_received(alive("b"), PEER)
    link, pipe = harness.accept()
    link.dataReceived(b"\xff")
    _, idle = harness.accept()
    leaving = harness.driver.run(harness.node.leave)
    harness.udp.written.clear()
    harness.driver.stop()
    assert pipe.aborted
    assert idle.aborted
    assert str(result_of(leaving)) == "the agent is shutting down"
    assert str(result_of(harness.driver.run(harness.node.leave))) == "the agent is shutting down"
    harness.driver.packet_received(encode(Ping(7, "a")), PEER)
    assert harness.udp.written == []
    assert harness.reactor.getDelayedCalls() == []


def test_a_command_without_a_result_takes_effect_at_once_but_not_after_a_stop():
    harness = Harness().start()
    harness.driver.packet_received(alive("b"), PEER)

    def packets_for_a_question():
        harness.udp.written.clear()
        harness.driver.tell(harness.node.memberlist.questions.ask, "plugin", Question("b", b"why?"))
        return len(harness.udp.written)

    assert packets_for_a_question() == 1
    harness.driver.stop()
    assert packets_for_a_question() == 0


def test_a_stop_ends_connections_that_are_not_open_yet():
    harness = Harness().start()
    joining = harness.driver.run(harness.node.join, [PEER])
    harness.driver.stop("why not")
    [connector] = harness.reactor.connectors
    assert connector._disconnected
    assert str(result_of(joining)) == "why not"


# Order, bugs and cancelling


def test_inputs_from_a_listener_wait_until_the_current_event_is_handled():
    harness = Harness().start()
    steps: list[str] = []

    def listener(event: Event) -> None:
        assert isinstance(event, MemberEvent)
        steps.append(f"begin {event.name}")
        if event.kind is MemberEventKind.JOIN:
            # Each of these inputs causes an event immediately.
            tags = {"x": str(len(steps))}
            harness.driver.run(harness.node.update_tags, tags).addErrback(lambda _: None)
            harness.driver.packet_received(alive("c"), PEER) if len(steps) == 1 else None
        steps.append(f"end {event.name}")

    harness.listener = listener
    harness.driver.packet_received(alive("b"), PEER)
    assert steps == [
        "begin member-join",
        "end member-join",
        "begin member-update",
        "end member-update",
        "begin member-join",
        "end member-join",
        "begin member-update",
        "end member-update",
    ]


class Buggy(Node):
    """A node with bugs: each method raises an error after its work."""

    def packet_received(self, now: float, data: bytes, source: Address) -> None:
        super().packet_received(now, data, source)
        if source.port == 666:
            raise ZeroDivisionError

    def stream_opened(self, now: float, peer: Address) -> StreamId:
        super().stream_opened(now, peer)
        raise ZeroDivisionError

    def user_event(
        self, now: float, name: str, payload: bytes, *, coalesce: bool = True
    ) -> Command[None]:
        super().user_event(now, name, payload, coalesce=coalesce)
        raise ZeroDivisionError

    def query(
        self, now: float, name: str, payload: bytes, params: QueryParams
    ) -> Command[QueryDone]:
        super().query(now, name, payload, params)
        raise ZeroDivisionError


def test_a_bug_drops_one_input_and_is_counted_and_logged(caplog):
    logging.getLogger("serfd").propagate = True
    harness = Harness(kind=Buggy, strict=False).start()
    harness.driver.packet_received(encode(Ping(1, "a")), Address("127.0.0.1", 666))
    harness.driver.packet_received(encode(Ping(2, "a")), PEER)
    assert harness.driver.internal_errors == 1
    assert "ZeroDivisionError" in caplog.text
    assert (messages(harness.udp.written[-1][0])[0], harness.udp.written[-1][1][1]) == (
        Ack(2),
        PEER.port,
    )


def test_a_strict_driver_raises_a_bug_in_an_input():
    harness = Harness(kind=Buggy).start()
    with pytest.raises(ZeroDivisionError):
        harness.driver.packet_received(b"", Address("127.0.0.1", 666))


def check_internal_error(harness: Harness, caplog: pytest.LogCaptureFixture, what: str) -> None:
    """Check that one internal error was counted, and logged with the name of the input."""
    assert harness.driver.internal_errors == 1
    assert f"An input was dropped by an internal error: {what}" in caplog.text
    assert "ZeroDivisionError" in caplog.text


def test_a_bug_in_a_command_fails_its_deferred(caplog):
    logging.getLogger("serfd").propagate = True
    harness = Harness(kind=Buggy, strict=False).start()
    # The node has finished this command as well; that result is ignored.
    sent = harness.driver.run(harness.node.user_event, "deploy", b"")
    assert str(result_of(sent)) == "internal error, see the log"
    check_internal_error(harness, caplog, "user_event")
    leaving = harness.driver.run(harness.node.leave)
    harness.reactor.pump([0.1] * 20)
    assert result_of(leaving) is None


def test_bugs_in_two_components_are_both_logged_by_name(caplog):
    def answer():
        raise ZeroDivisionError

    def announce(value):
        raise KeyError(value)

    logging.getLogger("serfd").propagate = True
    harness = Harness(strict=False).start()
    harness.driver.tell(answer)
    check_internal_error(harness, caplog, "answer")
    harness.driver.tell(announce, "signs")
    assert "An input was dropped by an internal error: announce" in caplog.text


def test_a_bug_in_a_query_fails_its_deferred(caplog):
    logging.getLogger("serfd").propagate = True
    harness = Harness(kind=Buggy, strict=False).start()
    answers: list[Any] = []
    querying = harness.driver.ask(harness.node.query, answers.append, "load", b"", EVERYBODY)
    assert str(result_of(querying)) == "internal error, see the log"
    check_internal_error(harness, caplog, "query")
    # The node continues the query, but its answers are ignored.
    [query] = [event for event in harness.events if isinstance(event, Query)]
    harness.driver.run(harness.node.respond, query, b"17").addErrback(lambda _: None)
    response = QueryResponse(query.ltime, query.id, "a", 0, b"17")
    harness.driver.packet_received(b"\x08" + serf_messages.encode(response), PEER)
    harness.reactor.pump([1.0] * 60)
    assert answers == []
    assert harness.driver.internal_errors == 1


@pytest.mark.parametrize("seconds", [0, 20])
def test_a_node_gets_its_own_answer_although_the_network_returns_nothing(seconds):
    harness = Harness().start()
    answers: list[Any] = []
    params = QueryParams(timeout=30.0, want_ack=True)
    querying = harness.driver.ask(harness.node.query, answers.append, "load", b"", params)
    assert answers == []  # the caller first gets its Deferred
    [query] = [event for event in harness.events if isinstance(event, Query)]
    harness.reactor.pump([1.0] * seconds)
    result_of(harness.driver.run(harness.node.respond, query, b"17"))
    harness.reactor.advance(0)
    assert [each.payload for each in answers] == [b"", b"17"]
    assert result_of(querying) == QueryDone(1, 1, 1)
    assert harness.udp.written == []  # so no duplicate can arrive


def test_its_own_answer_needs_no_allowed_address_and_does_not_show_that_udp_arrives():
    harness = Harness().start()
    memberlist, answers = harness.node.layer.memberlist, []
    memberlist._allow_list.refusal = lambda host: "is not in cidrs_allowed"
    memberlist.symptoms.unheard_probes = 5
    harness.driver.ask(harness.node.query, answers.append, "load", b"", QueryParams(want_ack=True))
    harness.reactor.advance(0)
    assert (len(answers), memberlist.symptoms.unheard_probes) == (1, 5)


def test_a_cancelled_query_receives_no_more_answers():
    harness = Harness().start()
    answers: list[Any] = []
    querying = harness.driver.ask(
        harness.node.query, answers.append, "load", b"", QueryParams(timeout=3600.0)
    )
    [query] = [event for event in harness.events if isinstance(event, Query)]
    querying.cancel()
    assert isinstance(result_of(querying), CancelledError)
    response = QueryResponse(query.ltime, query.id, "a", 0, b"17")
    harness.driver.packet_received(b"\x08" + serf_messages.encode(response), PEER)
    assert answers == []
    late = harness.driver.run(harness.node.respond, query, b"17")
    assert "past the deadline" in str(result_of(late))
    harness.driver.stop()
    assert harness.driver.internal_errors == 0


def test_a_cancelled_command_still_runs_to_completion():
    harness = Harness().start()
    leaving = harness.driver.run(harness.node.leave)
    leaving.cancel()
    assert isinstance(result_of(leaving), CancelledError)
    assert isinstance(result_of(harness.driver.run(harness.node.leave)), CommandError)
    harness.reactor.pump([0.1] * 20)
    assert result_of(harness.driver.run(harness.node.leave)) is None  # it has left


def test_a_bug_while_accepting_a_stream_aborts_it(caplog):
    logging.getLogger("serfd").propagate = True
    harness = Harness(kind=Buggy, strict=False).start()
    link, pipe = harness.accept()
    assert pipe.aborted
    check_internal_error(harness, caplog, "stream_opened")
    link.dataReceived(b"\xff")
    link.connectionLost(Failure(ConnectionDone()))
    assert harness.driver.internal_errors == 1


def test_a_stopped_driver_accepts_no_streams():
    harness = Harness().start()
    harness.driver.stop()
    _, pipe = harness.accept()
    assert pipe.aborted
