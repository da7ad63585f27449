"""One client: its login, its requests, and what closes its connection."""

import os
import socket

import msgpack
import pytest
from twisted.internet.address import IPv4Address, UNIXAddress
from twisted.internet.interfaces import ITCPTransport, IUNIXTransport
from twisted.internet.testing import StringTransport
from zope.interface import implementer

from serfd.events import Status
from serfd.rpc.auth_throttle import DELAY_FIRST, DELAY_MAX, FREE
from serfd.rpc.clients import LOG_BURST
from serfd.rpc.connection import (
    CLOSE_TIME_MAX,
    ERRORS_BEFORE_AUTH_MAX,
    LOGIN_TIME_MAX,
    REQUESTS_PER_ITERATION,
)
from serfd.rpc.records import (
    QUERIES_MAX,
)
from tests.rpc.all_commands import COMMANDS
from tests.rpc.client import OK, Client
from tests.rpc.cluster import user


def test_clients_and_their_requests_are_counted(connect, agent):
    for seq in (1, 2):
        connect().send({"Command": "members", "Seq": seq})
    # This includes each client's handshake.
    counters = agent.metrics.counters
    assert (counters["agent.ipc.accept"], counters["agent.ipc.command"]) == (2, 4)


def test_pipelined_requests_are_answered_in_order(connect, cluster, join_n2):
    client = connect()
    requests = [
        ({"Command": "join", "Seq": seq}, join_n2 if seq % 2 else {}) for seq in range(1, 9)
    ]
    client.send(*(part for request in requests for part in request))
    cluster.settle()
    assert client.received() == [
        part for seq in range(1, 9) for part in ({"Error": "", "Seq": seq}, {"Num": seq % 2})
    ]


def test_a_slow_request_delays_only_its_own_connection(connect, cluster, join_n2):
    client, other = connect(), connect()
    client.send({"Command": "join", "Seq": 1}, join_n2, {"Command": "members", "Seq": 2})
    assert client.received() == []
    assert other.ask("members")[0] == OK
    cluster.settle()
    assert [h["Seq"] for h in client.received() if "Seq" in h] == [1, 2]


def test_no_data_is_read_while_a_request_is_served(connect, cluster, join_n2):
    client = connect()
    client.ask("join", join_n2)
    assert client.transport.producerState == "producing"
    client.send({"Command": "stop", "Seq": 2})
    assert client.transport.producerState == "paused"
    cluster.settle()
    assert client.received() == [OK, {"Num": 1}]
    assert client.transport.producerState == "producing"
    client.send({"Stop": 1})
    assert client.received() == [{"Error": "", "Seq": 2}]


def test_many_pipelined_requests_leave_turns_to_others(connect, clock):
    client = connect()
    client.send(*[{"Command": "members", "Seq": 1}] * (2 * REQUESTS_PER_ITERATION))
    assert client.received().count(OK) == REQUESTS_PER_ITERATION
    clock.advance(0)
    assert client.received().count(OK) == REQUESTS_PER_ITERATION
    clock.advance(0)
    assert client.received() == []


def test_a_request_may_arrive_byte_by_byte(connect):
    client = connect()
    for byte in msgpack.packb({"Command": "stop", "Seq": 1}) + msgpack.packb({"Stop": 300}):
        assert client.received() == []
        client.send(bytes([byte]))
    assert client.received() == [OK]


@pytest.mark.parametrize(
    ("sent", "replies", "reason"),
    [
        ([b"\xc1"], [], "not MessagePack: "),
        (["text"], [], "failed to decode request header: expected a map, found str"),
        ([{"Command": 1}], [], "failed to decode request header: expected a string, found int"),
        ([{"Command": "stop"}, "text"], [], "expected a map, found str"),
        ([{"Command": "stop"}, {"Stop": "1"}], [], "Stop: expected an integer from 0 to "),
        ([{"Command": "stream"}, b"\xc1"], [], "not MessagePack: "),
        (
            [{"Command": "bogus", "Seq": 1}],
            ["Unsupported command"],
            "command 'bogus' not recognized",
        ),
        ([{"Command": "", "Seq": 1}], ["Unsupported command"], "command '' not recognized"),
    ],
)
def test_an_invalid_request_closes_the_connection_and_is_logged(
    sent, replies, reason, connect, lines
):
    client = connect()
    client.send(*sent)
    assert client.received() == [{"Error": reply, "Seq": 1} for reply in replies]
    assert client.hung_up_on
    prefix = "[ERR] agent.ipc: Failed to evaluate request of 127.0.0.1:47080: "
    assert lines[-1].startswith(prefix + reason)


@pytest.mark.parametrize("name", sorted([*COMMANDS.keys() - {"handshake"}, "bogus"]))
def test_every_command_requires_a_handshake(name, serve):
    client = Client(serve(auth="sekret"))
    assert client.ask(name) == [{"Error": "Handshake required", "Seq": 1}]
    assert client.hung_up_on
    client.send({"Command": "handshake", "Seq": 2}, {"Version": 1})
    assert client.received() == []


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - {"handshake", "auth"}))
def test_every_command_requires_auth_and_its_body_is_skipped(name, serve, cluster, lines):
    client = Client(serve(auth="sekret")).shake_hands()
    body = None if COMMANDS[name].fields is None else {"Command": "dropped", "Seq": 7}
    assert client.ask(name, body) == [{"Error": "Authentication required", "Seq": 1}]
    assert client.ask("auth", {"AuthKey": "sekret"}, seq=2) == [{"Error": "", "Seq": 2}]
    assert "[WARN] agent.ipc: Client sending commands before auth: 127.0.0.1:47080" in lines
    assert not cluster.simulation.unfinished


def test_a_request_that_is_too_long_closes_the_connection(connect, lines):
    client = connect()
    client.ask("stop", {"Stop": 1})
    list_of_16_texts, text_of_64_kib = b"\xdc\0\x10", b"\xda\xff\xff" + b"x" * 0xFFFF
    client.send(list_of_16_texts)
    for _ in range(15):
        client.send(text_of_64_kib)
    assert not client.hung_up_on
    client.send(text_of_64_kib)
    assert client.hung_up_on
    assert lines[-1].endswith(" 127.0.0.1:47080: a request of more than 1048576 bytes")


def test_the_size_limit_applies_to_each_request_alone(connect, clock):
    client = connect()
    for _ in range(40):
        client.send({"Command": "stop", "Seq": 1}, {"Unknown": "x" * 0x8000})
        assert client.received() == [OK]


def test_a_client_that_never_shakes_hands_is_disconnected(serve, clock, lines):
    silent, polite = Client(serve()), Client(serve()).shake_hands()
    clock.advance(LOGIN_TIME_MAX - 1)
    assert not silent.hung_up_on
    clock.advance(1)
    assert silent.hung_up_on
    assert not polite.hung_up_on
    assert lines[-1] == "[WARN] agent.ipc: Closing client: 127.0.0.1:47080: no handshake in 10 s"


@pytest.mark.parametrize("then", [None, "stats", "auth"])
def test_a_client_that_does_not_authenticate_is_disconnected(then, serve, clock, lines):
    """Nothing that the client sends extends its time."""
    client = Client(serve(auth="sekret")).shake_hands()
    clock.advance(LOGIN_TIME_MAX - 1)
    if then is not None:
        assert client.ask(then, None if then == "stats" else {"AuthKey": "sekre"})
    assert not client.hung_up_on
    clock.advance(1)
    assert client.hung_up_on
    assert lines[-1] == (
        "[WARN] agent.ipc: Closing client: 127.0.0.1:47080: no valid rpc_auth in 10 s"
    )


def test_an_authenticated_client_may_be_silent_forever(serve, clock):
    client = Client(serve(auth="sekret")).shake_hands()
    client.ask("auth", {"AuthKey": "sekret"})
    clock.advance(30 * 86400)
    assert not client.hung_up_on
    assert client.ask("stats")[0] == OK


def test_a_few_errors_before_auth_close_the_connection(serve, lines):
    client = Client(serve(auth="sekret")).shake_hands()
    for number in range(1, ERRORS_BEFORE_AUTH_MAX + 1):
        assert not client.hung_up_on
        assert client.ask("stats", seq=number) == [
            {"Error": "Authentication required", "Seq": number}
        ]
    assert client.hung_up_on
    assert client.ask("auth", {"AuthKey": "sekret"}) == []
    assert lines[-1].endswith("47080: 5 errors before authentication")


def test_guessing_the_key_takes_longer_and_longer(serve, clock):
    factory = serve(auth="sekret")
    wrong = {"Error": "Invalid authentication token", "Seq": 1}
    guesses, waited = 0, 0.0
    while waited < 60.0:
        client = Client(factory, host="10.0.0.66").shake_hands()
        for _ in range(1000):
            client.send({"Command": "auth", "Seq": 1}, {"AuthKey": f"guess {guesses}"})
        while not client.hung_up_on:
            guesses += client.received().count(wrong)
            clock.advance(DELAY_FIRST)
            waited += DELAY_FIRST
        client.hang_up()
    assert guesses < 60.0 / DELAY_MAX + 15
    other = Client(factory, host="10.0.0.7").shake_hands()
    assert other.ask("auth", {"AuthKey": "sekret"}) == [OK]


@pytest.mark.slow
def test_many_wrong_keys_cause_few_log_lines(serve, lines):
    factory = serve(auth="sekret")
    for number in range(100):
        client = Client(factory, host=f"10.0.0.{number}").shake_hands()
        for _ in range(FREE):
            client.ask("auth", {"AuthKey": "guess"})
            client.ask("stats")
        client.hang_up()
    for text in ("sent a wrong key", "Client sending commands before auth"):
        assert sum(text in line for line in lines) == LOG_BURST


def test_after_wrong_keys_the_right_one_is_delayed_and_then_accepted(serve, clock):
    factory = serve(auth="sekret")
    client = Client(factory).shake_hands()
    for _ in range(FREE):
        client.ask("auth", {"AuthKey": "sekre"})
    assert client.ask("auth", {"AuthKey": "sekret"}) == []
    clock.advance(DELAY_FIRST)
    assert client.received() == [OK]
    assert client.ask("stats")[0] == OK


def test_a_client_that_disconnects_during_the_delay_leaves_no_timer(serve, clock):
    factory = serve(auth="sekret")
    client = Client(factory).shake_hands()
    for _ in range(FREE + 1):
        client.ask("auth", {"AuthKey": "sekre"})
    client.hang_up()
    assert clock.getDelayedCalls() == []
    assert factory.clients.connections == {}


def test_requests_sent_before_a_half_close_are_answered_then_the_connection_closes(serve):
    client = Client(serve())
    client.send(
        {"Command": "handshake", "Seq": 0}, {"Version": 1}, {"Command": "members", "Seq": 1}
    )
    client.has_sent_all()
    assert [said["Seq"] for said in client.received() if "Seq" in said] == [0, 1]
    assert client.hung_up_on


def test_a_slow_request_sent_before_a_half_close_is_answered_too(connect, cluster, join_n2):
    client = connect()
    client.ask("join", join_n2)
    client.send({"Command": "stop", "Seq": 2}, {"Stop": 1})
    client.has_sent_all()
    assert not client.hung_up_on
    cluster.settle()
    assert client.received() == [OK, {"Num": 1}, {"Error": "", "Seq": 2}]
    assert client.hung_up_on


def test_an_incomplete_request_is_not_awaited_after_a_half_close(connect):
    client = connect()
    client.send({"Command": "stop", "Seq": 1})
    client.has_sent_all()
    assert client.hung_up_on
    assert client.received() == []


def test_a_half_close_ends_the_streams(connect, agent):
    client = connect()
    assert client.ask("stream", {}) == [OK]
    client.has_sent_all()
    assert client.hung_up_on
    agent.publish(user())
    assert client.received() == []


def test_a_client_that_does_not_read_its_last_reply_is_cut_off(connect, clock):
    client = connect()
    client.ask("bogus")
    assert client.transport.producer is None  # or Twisted would wait for it, and never close
    clock.advance(CLOSE_TIME_MAX)
    assert client.transport.cut


def test_clients_that_disconnect_leave_no_timers(serve, clock):
    factory = serve()
    clients = [Client(factory), Client(factory).shake_hands(), Client(factory)]
    clients[2].ask("bogus")
    for client in clients:
        client.hang_up()
    assert clock.getDelayedCalls() == []
    assert factory.clients.connections == {}


@pytest.mark.parametrize(("name", "body"), [("members", [{}]), ("force-leave", []), ("query", [])])
def test_a_bug_in_a_command_is_logged_and_answered(name, body, connect, agent, lines, monkeypatch):
    def faulty(*args, **kwargs):
        raise ZeroDivisionError("one by zero")

    monkeypatch.setattr(agent, name.replace("-", "_"), faulty)
    client = connect()
    error = {"Error": "internal error: see the agent's log", "Seq": 1}
    assert client.ask(name, {} if COMMANDS[name].fields else None) == [error, *body]
    assert lines[-1].startswith(
        f"[ERR] agent.ipc: Command {name} of 127.0.0.1:47080 failed\n    Traceback "
    )
    assert lines[-1].endswith("ZeroDivisionError: one by zero")
    assert client.ask("stop", {}) == [OK]


@pytest.mark.slow
def test_a_query_that_fails_by_a_bug_is_not_under_way(connect, agent, clock, monkeypatch):
    client = connect()
    with monkeypatch.context() as faulty:
        faulty.setattr(agent, "query", None)
        for _ in range(QUERIES_MAX):
            client.ask("query", {})
    clock.pump([0] * 10)
    client.received()
    client.ask("query", {})
    clock.advance(0)
    assert client.received() == [OK]


def test_a_bug_in_serving_closes_only_that_connection(connect, lines):
    def faulty(data):
        raise ZeroDivisionError("one by zero")

    client, other = connect(), connect()
    client.transport.write = faulty
    client.ask("stats")
    assert client.hung_up_on
    assert lines[-1].startswith("[ERR] agent.ipc: Serving 127.0.0.1:47080 failed\n    Traceback ")
    assert other.ask("stats")[0] == OK


def test_tcp_connections_use_nodelay_and_keepalive(serve):
    @implementer(ITCPTransport)
    class Transport(StringTransport):  # type: ignore[misc]  # the methods that serfd calls
        no_delay = keep_alive = False

        def setTcpNoDelay(self, enabled):
            self.no_delay = enabled

        def setTcpKeepAlive(self, enabled):
            self.keep_alive = enabled

    protocol = serve().buildProtocol(IPv4Address("TCP", "127.0.0.1", 5))
    protocol.makeConnection(Transport())
    assert protocol.transport.no_delay
    assert protocol.transport.keep_alive


def test_a_client_on_a_unix_socket_is_named_by_its_process(serve, lines):
    here, there = socket.socketpair()

    @implementer(IUNIXTransport)
    class Transport(StringTransport):  # type: ignore[misc]  # the methods that serfd calls
        def getHandle(self):
            return here

    factory = serve()
    protocol = factory.buildProtocol(UNIXAddress(None))
    protocol.makeConnection(Transport())
    protocol.dataReceived(b"\xc1")
    me = f"process {os.getpid()} of user {os.getuid()}"
    assert f"[INFO] agent.ipc: Accepted client: {me}" in lines
    assert lines[-1].startswith(
        f"[ERR] agent.ipc: Failed to evaluate request of {me}: not MessagePack"
    )
    here.close()
    there.close()


def test_requests_wait_while_the_client_does_not_read(connect):
    client = connect()
    client.stops_reading()
    client.send({"Command": "members", "Seq": 1})
    assert client.received() == []
    client.send({"Command": "members", "Seq": 2})
    assert client.transport.producerState == "paused"
    client.reads_again()
    assert [h["Seq"] for h in client.received()[::2]] == [1, 2]
    assert client.transport.producerState == "producing"


def test_a_waiting_request_is_not_served_after_its_client_disconnected(connect, cluster):
    client = connect()
    client.stops_reading()
    client.send({"Command": "leave", "Seq": 1})
    client.hang_up()
    cluster.settle()
    assert cluster.member("n1").status is Status.ALIVE
