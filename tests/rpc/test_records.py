"""Records of streams, monitors and queries, also for clients that do not read."""

import logging
import threading
import tracemalloc

import pytest
from twisted.internet.interfaces import IReactorFromThreads
from twisted.internet.task import Clock
from zope.interface import implementer

from serfd.events import MemberEvent, MemberEventKind, QueryAnswer
from serfd.rpc import messages
from serfd.rpc.records import (
    PENDING_MAX,
    QUERIES_MAX,
    QUERY_END_DELAY,
    QUEUED_ANSWERS_MAX,
    QUEUED_BYTES_MAX,
    QUEUED_RECORDS_MAX,
    STREAMS_MAX,
)
from serfd.rpc.server import RpcFactory
from serfd.system.logs.ring import LogRing
from tests.agent.network import Network
from tests.rpc.client import OK, Client
from tests.rpc.cluster import member, query, query_from_n2, user


def names(received):
    """Return the names of the user events that a client received."""
    return [body["Name"] for body in received if "Name" in body]


def test_a_stream_gets_events_after_its_reply_until_it_is_stopped(connect, agent):
    client = connect()
    agent.publish(user("before"))
    assert client.ask("stream", {"Type": "user"}, seq=5) == [{"Error": "", "Seq": 5}]
    agent.publish(user())
    agent.publish(MemberEvent(MemberEventKind.JOIN, (member("n3"),)))
    assert client.received() == [
        {"Error": "", "Seq": 5},
        {"Coalesce": False, "Event": "user", "LTime": 9, "Name": "deploy", "Payload": b"v1"},
    ]
    assert client.ask("stop", {"Stop": 5}) == [OK]
    agent.publish(user("after"))
    assert client.received() == []
    assert client.ask("stream", {"Type": "user"}, seq=5) == [{"Error": "", "Seq": 5}]


def test_an_event_during_the_opening_of_a_stream_follows_the_reply(connect, agent):
    client = connect()
    write = client.transport.write

    def write_and_publish(data):
        client.transport.write = write
        write(data)
        agent.publish(user())

    client.transport.write = write_and_publish
    assert client.ask("stream", {}) == [OK]
    agent.publish(user("next"))
    assert names(client.received()) == ["next"]


def test_several_streams_each_get_an_event_once_and_it_is_encoded_once(connect, agent, monkeypatch):
    encoded = []
    encode = messages.event_body

    def encode_once(event):
        encoded.append(event)
        return encode(event)

    monkeypatch.setattr(messages, "event_body", encode_once)
    first, second = connect(), connect()
    first.ask("stream", {"Type": "user,user:deploy,*"}, seq=2)
    first.ask("stream", {"Type": "*"}, seq=3)
    second.ask("stream", {"Type": "user:deploy"}, seq=4)
    second.ask("stream", {"Type": "member-join"}, seq=5)
    agent.publish(user())
    assert [h["Seq"] for h in first.received()[::2]] == [2, 3]
    assert [h["Seq"] for h in second.received()[::2]] == [4]
    assert len(encoded) == 1


def test_the_streams_of_a_disconnected_client_are_removed(serve, agent):
    factory = serve()
    client = Client(factory).shake_hands()
    client.ask("stream", {})
    client.hang_up()
    agent.publish(user())
    assert client.received() == []
    assert factory.clients.subscriptions.streams == {}


def test_a_seq_is_for_one_stream_at_a_time_and_streams_are_limited(connect):
    client = connect()
    for seq in range(STREAMS_MAX):
        assert client.ask("stream", {}, seq=seq) == [{"Error": "", "Seq": seq}]
    taken = {"Error": "Stream with given sequence exists", "Seq": 0}
    assert client.ask("stream", {}, seq=0) == [taken]
    error = "64 streams are open on this connection: the limit"
    assert client.ask("stream", {}, seq=64) == [{"Error": error, "Seq": 64}]
    client.ask("stop", {"Stop": 7}, seq=65)
    assert client.ask("stream", {}, seq=64) == [{"Error": "", "Seq": 64}]


def test_a_reply_is_not_overtaken_by_the_events_it_causes(serve):
    # The daemon's own driver, which unlike the simulator's carries out an event within the call.
    agent, _ = Network().agent("n1", "10.0.0.1")
    factory = serve(agent=agent)
    client, other = Client(factory).shake_hands(), Client(factory).shake_hands()
    for asking in (client, other):
        asking.ask("stream", {"Type": "user"}, seq=9)
    received = client.ask("event", {"Name": "deploy"})
    assert [o.get("Seq", o.get("Name")) for o in received] == [1, 9, "deploy"]
    assert names(other.received()) == ["deploy"]


def test_records_do_not_wait_for_a_reply_that_takes_long(connect, cluster, agent, join_n2):
    client = connect()
    client.ask("stream", {"Type": "user"}, seq=9)
    assert client.ask("join", join_n2) == []
    agent.publish(user("meanwhile"))
    assert names(client.received()) == ["meanwhile"]
    cluster.settle()
    assert client.received() == [OK, {"Num": 1}]


def ids(received):
    """Return the IDs of the queries that a client received."""
    return [body["ID"] for body in received if "ID" in body]


def test_a_query_is_announced_with_an_id_for_each_client(connect, agent):
    client, other = connect(), connect()
    client.ask("stream", {"Type": "query:other"}, seq=2)
    client.ask("stream", {"Type": "*"}, seq=3)
    client.ask("stream", {"Type": "query"}, seq=4)
    other.ask("stream", {"Type": "query:load"})
    agent.publish(query("load", b"x", number=77, ltime=300))
    body = {"Event": "query", "LTime": 300, "Name": "load", "Payload": b"x"}
    assert client.received() == [
        {"Error": "", "Seq": 3}, {**body, "ID": 1}, {"Error": "", "Seq": 4}, {**body, "ID": 2},
    ]  # fmt: skip
    assert other.received() == [OK, {**body, "ID": 1}]
    agent.publish(query("nil"))
    assert ids(client.received()) == [3, 4]
    assert other.received() == []


def test_a_query_can_be_answered_once_by_its_id(connect, cluster):
    client = connect()
    client.ask("stream", {"Type": "query"}, seq=2)
    first, second = query_from_n2(cluster), query_from_n2(cluster)
    assert ids(client.received()) == [1, 2]
    assert client.ask("respond", {"ID": 2, "Payload": b"so"}) == [OK]
    cluster.run(0.1)
    assert (first.answers, second.answers) == ([], [QueryAnswer("n1", b"so", is_ack=False)])
    error = "failed to respond to key query: response already sent"
    assert client.ask("respond", {"ID": 2}) == [{"Error": error, "Seq": 1}]
    error = "failed to respond to key query: response exceeds limit of 1024 bytes"
    assert client.ask("respond", {"ID": 1, "Payload": bytes(1024)}) == [{"Error": error, "Seq": 1}]
    assert client.ask("respond", {"ID": 1}) == [OK]


def test_an_id_is_valid_until_the_deadline_and_only_on_its_connection(connect, cluster, clock):
    client, other = connect(), connect()
    for asking in (client, other):
        asking.ask("stream", {"Type": "query"}, seq=2)
    query_from_n2(cluster, timeout=10)
    clock.advance(cluster.now)
    none = [{"Error": "No pending queries matching ID", "Seq": 1}]
    assert client.ask("respond", {"ID": 2})[-1:] == none
    clock.advance(9)
    assert other.ask("respond", {"ID": 1})[-1:] == [OK]
    clock.advance(1)
    assert client.ask("respond", {"ID": 1}) == none
    assert connect().ask("respond", {"ID": 1}) == none


@pytest.mark.slow
def test_queries_that_may_be_answered_are_limited(serve, cluster, agent, clock, lines):
    factory = serve()
    client = Client(factory, cluster).shake_hands()
    client.ask("stream", {"Type": "query"}, seq=2)
    query_from_n2(cluster, timeout=20)
    for number in range(PENDING_MAX + 2):
        agent.publish(query(number=number, deadline=10))
    assert ids(client.received()) == list(range(1, PENDING_MAX + 1))
    warned = "Dropping events to client: 127.0.0.1:47080: it does not respond to queries"
    assert lines.count(f"[WARN] agent.ipc: {warned}") == 1
    clock.advance(10)
    agent.publish(query(deadline=20))
    assert ids(client.received()) == [PENDING_MAX + 1]
    client.ask("stop", {"Stop": 2})
    assert lines[-1] == "[INFO] agent.ipc: 127.0.0.1:47080 did not get 3 events"
    assert client.ask("respond", {"ID": 1}) == [OK]


def test_queries_under_way_are_limited(connect, cluster, clock):
    client = connect()
    for seq in range(QUERIES_MAX):
        client.ask("query", {"Timeout": 10**6 if seq == 7 else 10**10}, seq=seq)
        clock.advance(0)
    client.received()
    error = "256 queries are under way on this connection; try later"
    assert client.ask("query", {}) == [{"Error": error, "Seq": 1}]
    cluster.run(0.01)
    clock.advance(QUERY_END_DELAY)
    client.received()
    client.ask("query", {})
    clock.advance(0)
    assert client.received() == [OK]


def test_answers_for_a_disconnected_client_are_discarded(serve, cluster, sent_queries, clock):
    factory = serve()
    client, hasty = Client(factory).shake_hands(), Client(factory).shake_hands()
    client.ask("query", {})
    clock.advance(0)
    client.received()
    hasty.ask("query", {})
    for gone in (client, hasty):
        gone.hang_up()
    for sent in sent_queries:
        sent.answer("n1", b"late")
    cluster.settle()
    clock.advance(0)
    assert client.received() == []
    assert hasty.received() == [OK]
    assert clock.getDelayedCalls() == []


def test_a_client_that_disconnects_before_the_end_of_its_query_leaves_no_timer(
    serve, cluster, clock
):
    factory = serve()
    client = Client(factory).shake_hands()
    client.ask("query", {})
    clock.advance(0)
    cluster.settle()
    client.hang_up()
    assert clock.getDelayedCalls() == []


def test_the_queries_of_a_client_end_with_it(connect, cluster, clock):
    client, other = connect(), connect()
    for asking in (client, client, other):
        asking.ask("query", {})
        clock.advance(0)
    client.ask("query", {})  # its reply is not out yet
    _, _, that_of_the_other, _ = cluster.simulation.unfinished
    client.hang_up()
    clock.advance(0)
    assert list(cluster.simulation.unfinished) == [that_of_the_other]


def test_the_end_of_a_query_is_never_dropped(serve, cluster, sent_queries, clock):
    factory = serve()
    client = Client(factory).shake_hands()
    client.ask("query", {})
    clock.advance(0)
    client.received()
    client.stops_reading()
    for n in range(QUEUED_ANSWERS_MAX + 5):
        sent_queries[0].answer(f"n{n}")
    cluster.settle()
    clock.advance(QUERY_END_DELAY)
    client.reads_again()
    senders = [body["From"] for body in client.received()[1::2]]
    assert senders == [f"n{n}" for n in range(QUEUED_ANSWERS_MAX)] + [""]


def test_records_wait_for_a_slow_client_up_to_a_limit_then_new_ones_are_dropped(
    serve, agent, lines
):
    factory = serve()
    client, other = Client(factory).shake_hands(), Client(factory, port=5).shake_hands()
    client.ask("stream", {"Type": "user"}, seq=2)
    client.ask("stream", {"Type": "user:e600"}, seq=3)
    other.ask("stream", {})
    client.stops_reading()
    for n in range(601):
        agent.publish(user(f"e{n}"))
    assert client.received() == []
    assert names(other.received()) == [f"e{n}" for n in range(601)]
    warned = "[WARN] agent.ipc: Dropping events to client: 127.0.0.1:47080: it does not read"
    assert lines.count(warned) == 1
    client.reads_again()
    assert names(client.received()) == [f"e{n}" for n in range(QUEUED_RECORDS_MAX)] + ["e600"]
    agent.publish(user("later"))
    assert names(client.received()) == ["later"]
    client.ask("stop", {"Stop": 2})
    assert lines[-1] == "[INFO] agent.ipc: 127.0.0.1:47080 did not get 89 events"


def test_waiting_records_are_also_limited_in_bytes(serve, agent):
    factory = serve()
    client = Client(factory).shake_hands()
    client.ask("stream", {})
    client.stops_reading()
    for _ in range(20):
        agent.publish(user(payload=bytes(1 << 20)))
    client.reads_again()
    assert len(names(client.received())) == QUEUED_BYTES_MAX >> 20


@pytest.mark.parametrize(("records", "size"), [(QUEUED_RECORDS_MAX, 1), (4, 1 << 20)])
def test_reading_makes_room_for_new_records(records, size, serve, agent):
    factory = serve()
    client = Client(factory).shake_hands()
    client.ask("stream", {})
    for _ in range(3):
        client.stops_reading()
        for _ in range(records):
            agent.publish(user(payload=bytes(size)))
        client.reads_again()
        assert len(names(client.received())) == records


def test_a_client_that_reads_little_gets_the_rest_later(connect, agent):
    client = connect()
    client.ask("stream", {})
    client.stops_reading()
    for n in range(5):
        agent.publish(user(f"e{n}"))
    write = client.transport.write

    def write_and_be_full(data):
        write(data)
        client.stops_reading()

    client.transport.write = write_and_be_full
    client.reads_again()
    assert names(client.received()) == ["e0"]
    client.transport.write = write
    agent.publish(user("e5"))
    client.reads_again()
    assert names(client.received()) == ["e1", "e2", "e3", "e4", "e5"]


def test_waiting_records_of_a_stopped_stream_are_not_sent(connect, agent, join_n2):
    client = connect()
    client.ask("stream", {}, seq=2)
    client.send(
        {"Command": "join", "Seq": 3},
        join_n2,
        {"Command": "stop", "Seq": 4},
        {"Stop": 2},
    )
    client.stops_reading()
    agent.publish(user())
    client.protocol.records.stop(2)
    client.reads_again()
    assert client.received() == []


@pytest.mark.slow
def test_a_client_that_never_reads_costs_bounded_memory(serve, agent):
    factory = serve()
    client = Client(factory).shake_hands()
    client.ask("stream", {})
    client.ask("monitor", {"LogLevel": "debug"}, seq=2)
    client.stops_reading()
    everybody = tuple(member(f"node-{n}") for n in range(300))
    tracemalloc.start()
    for _ in range(300):
        agent.publish(MemberEvent(MemberEventKind.FAILED, everybody))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 2 * QUEUED_BYTES_MAX


def monitor_of(client, level, *, seq=1):
    header, *records = client.ask("monitor", {"LogLevel": level}, seq=seq)
    assert header == {"Error": "", "Seq": seq}
    return [body["Log"][20:] for body in records if "Log" in body]


def test_a_monitor_gets_old_lines_then_new_ones(connect, logs):
    client, other = connect(), connect()
    lines = monitor_of(client, "info")
    assert lines[-2:] == ["[INFO] agent.ipc: Accepted client: 127.0.0.1:47080"] * 2
    other.ask("bogus")
    error = "Failed to evaluate request of 127.0.0.1:47080: command 'bogus' not recognized"
    header, body = client.received()
    assert header == OK
    assert body["Log"][20:] == f"[ERR] agent.ipc: {error}"
    assert monitor_of(connect(), "err") == [f"[ERR] agent.ipc: {error}"]


def test_a_connection_has_at_most_one_monitor(connect):
    client = connect()
    client.ask("monitor", {"LogLevel": "err"}, seq=2)
    again = {"Error": "Monitor already exists", "Seq": 3}
    assert client.ask("monitor", {"LogLevel": "info"}, seq=3) == [again]
    assert client.ask("stream", {}, seq=2) == [{"Error": "", "Seq": 2}]
    client.ask("stop", {"Stop": 2})
    assert client.ask("monitor", {"LogLevel": "err"}, seq=2) == [{"Error": "", "Seq": 2}]


def test_a_monitor_at_debug_level_does_not_feed_on_its_own_log_lines(serve, logs, lines):
    factory = serve()
    client, other = Client(factory).shake_hands(), Client(factory).shake_hands()
    monitor_of(client, "trace")
    client.stops_reading()
    for n in range(QUEUED_RECORDS_MAX + 5):
        logs.handle(logging_record(f"line {n}"))
    assert len(lines) < QUEUED_RECORDS_MAX + 20
    client.reads_again()
    received = [body["Log"].split(": ")[1] for body in client.received()[1::2]]
    assert received == [f"line {n}" for n in range(QUEUED_RECORDS_MAX)]
    warned = "[WARN] agent.ipc: Dropping log lines to client: 127.0.0.1:47080: it does not read"
    assert monitor_of(other, "warn") == [warned]


def test_log_lines_of_other_threads_are_sent_in_the_reactors_thread(agent):
    @implementer(IReactorFromThreads)
    class ClockForThreads(Clock):
        def __init__(self):
            super().__init__()
            self.called = []

        def callFromThread(self, call, *args):  # type: ignore[override]  # declared without self
            self.called.append((call, args))

    clock = ClockForThreads()
    logs = LogRing()
    factory = RpcFactory(agent, logs, auth="", clock=clock)
    client = Client(factory).shake_hands()
    monitor_of(client, "info")
    record = logging_record("from a plugin")
    thread = threading.Thread(target=logs.handle, args=[record])
    thread.start()
    thread.join()
    assert client.received() == []
    ((call, args),) = clock.called
    call(*args)
    assert client.received()[1]["Log"].endswith(": from a plugin")
    client.ask("stop", {"Stop": 1})
    call(*args)
    assert client.received() == []


def logging_record(text):
    return logging.LogRecord("serfd.test", logging.INFO, "", 0, text, (), None)
