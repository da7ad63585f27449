"""The RPC client, tested with recorded conversations between real agents and clients."""

import _thread
import itertools
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
import traceback
from collections.abc import Generator

import msgpack
import pytest

from scripts.agent_process import until
from serfd.client import commands
from serfd.client.blocking import Client
from serfd.client.connection import RECORDS_EARLY_MAX, Connection
from serfd.client.errors import CannotConnect, ConnectionClosed, NoAnswer, RpcError
from serfd.client.refusals import KeyCommandFailed, UnsupportedCommand
from serfd.client.values import Coordinate
from tests.fake_agent import HELLO, FakeAgent, RecordedAgent, frames, reply

KEY = "T9jncgl9mbLus+baTTa7q7nPSUrXwbDi2dhbtqir37s="
OLD_KEY = "HvY8ubRZMgafUOWvrOadwOckVa1wN3QWAo46FVKbVN8="


def records_of(client, command, body):
    """Open a stream; return an iterator over the bodies of its records."""
    seq = client.start(command, body)
    return (record for found, record in client.records() if found == seq)


def log_lines(client):
    return (record["Log"] for record in records_of(client, "monitor", {"LogLevel": "info"}))


def summaries(answers):
    """Return a line for each record of a query."""
    return [
        f"{a['From']} {a['Type']}" + (f": {a['Payload'].decode()}" if a["Payload"] else "")
        for a in answers
    ]


def query_as_go_sends_it():
    request = commands.query("load", nodes=["n1", "n2"], relay_factor=1, timeout=1)
    request.body["FilterTags"] = {"role": "web"}  # this client would anchor the pattern
    return request


@pytest.mark.parametrize(
    ("name", "ask", "answer"),
    [
        ("go-join", lambda c: c.join(["127.0.0.1:17002"]), 1),
        ("go-force-leave-prune", lambda c: c.force_leave("n2", prune=True), None),
        ("go-force-leave-unknown", lambda c: c.force_leave("nobody"), None),
        ("go-tags", lambda c: c.tags({"color": "red"}, delete=["dc"]), None),
        ("go-leave", lambda c: c.leave(), None),
        ("go-members-filtered-nomatch", lambda c: c.members_filtered(name="zzz"), []),
        ("go-stats", lambda c: c.stats()["agent"], {"name": "n1"}),
        (
            "go-members-filtered",
            lambda c: [
                m["Name"]
                for m in c.members_filtered(name="n.*", status="alive", tags={"role": "web|db"})
            ],
            ["n2", "n1"],
        ),
        (
            "go-keys-list",
            lambda c: c.list_keys()["Keys"],
            {OLD_KEY: 2},
        ),
        ("go-keys-install", lambda c: c.install_key(KEY)["NumResp"], 2),
        ("go-keys-use", lambda c: c.use_key(KEY)["Messages"], {}),
        ("go-keys-remove", lambda c: c.remove_key(OLD_KEY)["Keys"], None),
        ("go-event", lambda c: c.event("deploy", b"v1.2", coalesce=True), None),
        ("go-event-nopayload", lambda c: c.event("deploy", coalesce=False), None),
        (
            "go-query",
            lambda c: summaries(c.query("load", b"pp", tags={}, want_ack=True, timeout=1.0)),
            ["n1 ack", "n1 response: hi-from-n1\n", "n2 ack", "n3 ack"],
        ),
        (
            "go-query-filtered",
            lambda c: summaries(c.answers(query_as_go_sends_it())),
            ["n1 response: hi-from-n1\n"],
        ),
        (
            "go-reachability",
            lambda c: (
                [m["Name"] for m in c.members()] and summaries(c.query("_serf_ping", want_ack=True))
            ),
            ["n1 ack", "n2 ack", "n3 ack"],
        ),
        (
            "go-rtt",
            lambda c: (
                f"{Coordinate(c.coordinate('n1')).distance(Coordinate(c.coordinate('n2'))):.6f}"
            ),
            "0.000932",
        ),
        ("go-rtt-unknown", lambda c: c.stats() and c.coordinate("nope"), None),
    ],
)
def test_requests_are_byte_for_byte_those_of_the_real_client(name, ask, answer):
    with RecordedAgent(frames(name, "server")) as agent, Connection(agent.address) as client:
        found = ask(client)
    assert (sorted(found) if isinstance(answer, list) else found) == (
        sorted(answer) if isinstance(answer, list) else answer
    )
    # The one difference: a query's map begins with a further field, which Serf ignores.
    without_ours = agent.received.replace(b"\x88\xa9EndAtOnce\xc3", b"\x87")
    assert without_ours == frames(name, "client")


def test_handshake_token_and_first_command_do_not_wait_for_each_other():
    asked = frames("go-auth-ok", "client")
    answers = frames("go-auth-ok", "server")
    # This agent sends nothing before it has received all three.
    with (
        RecordedAgent(answers, after=len(asked)) as agent,
        Connection(agent.address, "sekret") as c,
    ):
        members = c.members_filtered()
    assert [member["Name"] for member in members] == ["n9"]
    assert agent.received == asked


@pytest.mark.parametrize(
    ("name", "ask", "error"),
    [
        (
            "go-join-fail",
            lambda c: c.join(["127.0.0.1:1"]),
            "1 error occurred:\n\t* Failed to join 127.0.0.1: dial tcp 127.0.0.1:1: "
            "connect: connection refused\n\n",
        ),
        (
            "go-tags-too-big",
            lambda c: c.tags({}),
            "Encoded length of tags exceeds limit of 512 bytes",
        ),
        ("go-auth-missing", lambda c: c.members_filtered(), "Authentication required"),
    ],
)
def test_the_agents_error_text_is_the_errors_text(name, ask, error):
    with (
        RecordedAgent(frames(name, "server")) as agent,
        Connection(agent.address) as client,
        pytest.raises(RpcError) as caught,
    ):
        ask(client)
    assert caught.value.reason == error


def test_the_members_answers_about_keys_come_with_the_error():
    with (
        RecordedAgent(frames("go-keys-use-unknown", "server")) as agent,
        Connection(agent.address) as client,
        pytest.raises(KeyCommandFailed, match=r"^2/2 nodes reported failure\n") as caught,
    ):
        client.use_key("kZyFABeAmc64UMTrm9XuKA1DgcnjNNLqqVQBOFBXYNs=")
    said = "Requested key is not in the keyring"
    assert caught.value.body["Messages"] == {"k1": said, "k2": said}


def answer(seq, sender, kind="response", payload=None):
    return reply(seq, "", {"From": sender, "Payload": payload, "Type": kind})


def test_a_query_ends_with_its_last_record_and_the_connection_stays_usable():
    answers = HELLO + reply(2) + answer(2, "n1", "ack") + answer(2, "", "response")
    answers += answer(2, "n2", payload=b"x") + answer(2, "", "done")
    answers += reply(3) + answer(3, "", "done") + reply(4)
    with RecordedAgent(answers) as agent, Connection(agent.address) as client:
        assert summaries(client.query("a")) == ["n1 ack", "n2 response: x"]
        assert summaries(client.query("b", wait_all=True)) == []
        client.event("c")
    assert agent.received.count(b"WaitAll") == 1
    assert agent.received.count(b"EndAtOnce\xc3") == 2


def test_a_query_raises_an_error_if_the_agent_closes_before_its_end():
    answers = HELLO + reply(2) + answer(2, "n1")
    with RecordedAgent(answers, hangs_up=True) as agent, Connection(agent.address) as client:
        answering = client.query("a")
        assert next(answering)["From"] == "n1"
        with pytest.raises(ConnectionClosed):
            next(answering)


def test_an_abandoned_query_does_not_affect_later_requests():
    answers = HELLO + reply(2) + answer(2, "n1") + answer(2, "n2") + answer(2, "", "done")
    answers += reply(3, "", {"Members": []}) + reply(4) + answer(4, "n3") + answer(4, "", "done")
    with RecordedAgent(answers) as agent, Connection(agent.address) as client:
        answering = client.query("a")
        assert next(answering)["From"] == "n1"
        assert isinstance(answering, Generator)
        answering.close()
        assert client.members() == []
        assert summaries(client.query("b")) == ["n3 response"]


def test_queries_of_a_stream_are_answered_on_its_connection():
    asked = {"Event": "query", "ID": 7, "LTime": 1, "Name": "load", "Payload": None}
    answers = HELLO + reply(2) + reply(2, "", asked) + reply(3) + reply(2, "", {**asked, "ID": 8})
    with RecordedAgent(answers) as agent, Connection(agent.address) as client:
        queries = records_of(client, "stream", {"Type": "query"})
        client.respond(next(queries)["ID"], b"0.5")
        assert next(queries)["ID"] == 8
    assert agent.received.endswith(
        b"\x82\xa7Command\xa7respond\xa3Seq\x03\x82\xa2ID\x07\xa7Payload\xc4\x030.5"
    )


def test_a_slow_query_is_reported_once():
    waited = []

    def waiting():
        waited.append(1)
        agent.released.set()

    with RecordedAgent(HELLO + reply(2) + answer(2, "", "done")) as agent:
        agent.released.clear()
        with Connection(agent.address, waiting=waiting, patience=0.01) as client:
            assert summaries(client.query("a")) == []
    assert waited == [1]


def test_a_refused_request_leaves_the_connection_usable():
    answers = HELLO + reply(2, "1 error occurred", {"Num": 0}) + reply(3, "", {"Num": 2})
    with RecordedAgent(answers) as agent, Connection(agent.address) as client:
        with pytest.raises(RpcError, match="1 error occurred"):
            client.join(["a"])
        assert client.join(["b", "c"]) == 2


def test_the_second_refusal_of_a_request_without_token_is_ignored():
    again = reply(2, "Authentication required")
    answers = HELLO + again + again + reply(3) + reply(4, "", {"Members": None})
    with RecordedAgent(answers) as agent, Connection(agent.address) as client:
        with pytest.raises(RpcError, match="Authentication required") as caught:
            client.members_filtered()
        assert "`auth`" in caught.value.advice
        client.call("auth", {"AuthKey": "sekret"})
        assert client.members() == []


def test_a_wrong_token_is_a_failure_to_connect():
    answers = frames("go-auth-wrong", "server") + reply(3, "Authentication required")
    with (
        RecordedAgent(answers) as agent,
        Connection(agent.address, "wrong") as client,
        pytest.raises(CannotConnect) as caught,
    ):
        client.members()
    assert caught.value.reason == "Invalid authentication token"
    assert "`auth`" in str(caught.value)


def test_an_agent_that_closes_instead_of_answering_is_reported():
    answers = frames("go-members-filtered-badregex", "server")
    with (
        RecordedAgent(answers, hangs_up=True) as agent,
        Connection(agent.address) as client,
        pytest.raises(ConnectionClosed, match=r"^client closed\nAgents close .* not a valid regex"),
    ):
        client.members_filtered(name="(")


@pytest.mark.parametrize("heard", [0, 1])
def test_an_agent_that_resets_the_connection_has_closed_it(heard):
    with socket.create_server(("127.0.0.1", 0)) as listening:
        client = Connection(f"127.0.0.1:{listening.getsockname()[1]}")
        connection, _ = listening.accept()

    def break_off():
        connection.recv(heard)
        # With a linger time of 0, closing sends a reset.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.close()

    breaking = threading.Thread(target=break_off)
    breaking.start()
    if not heard:
        breaking.join()
    with client, pytest.raises((ConnectionClosed, CannotConnect), match="client closed"):
        client.members()
    breaking.join()


def test_an_unsupported_command_is_refused_without_a_body():
    answers = HELLO + reply(2, "Unsupported command")
    with (
        RecordedAgent(answers, hangs_up=True) as agent,
        Connection(agent.address) as client,
        pytest.raises(UnsupportedCommand, match=r"^Unsupported command\n.* another version"),
    ):
        client.call("get-coordinate", {"Node": "n1"})


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        (b"", "client closed"),
        (b"HTTP/1.1 400 Bad Request\r\n", "expected a map, found int"),
        (b"\xc1", "does not speak Serf's RPC"),
        (b"\x81\x01\x02", "does not speak Serf's RPC"),
        (b"\xdd\xff\xff\xff\xff", "does not speak Serf's RPC"),
        (reply(1, "Unsupported IPC version"), "^Unsupported IPC version$"),
    ],
)
def test_a_server_that_is_not_an_agent_is_rejected(said, reason):
    with (
        RecordedAgent(said, hangs_up=True) as agent,
        Connection(agent.address) as client,
        pytest.raises(CannotConnect) as caught,
    ):
        client.members()
    assert re.search(reason, caught.value.reason)
    stopped = " If it was stopping or could not start, its log says why."
    assert caught.value.advice == (
        f"Is {agent.address} the RPC address of a Serf agent? "
        "If it uses TLS, pass `tls`." + (stopped if reason == "client closed" else "")
    )


@pytest.mark.parametrize(
    ("ask", "answer", "text"),
    [
        (
            Connection.members,
            {"Members": {}},
            "Members in the agent's answer: expected a list, found dict",
        ),
        (Connection.stats, {"agent": 5}, "section agent of stats: expected a map, found int"),
    ],
)
def test_an_answer_of_the_wrong_type_is_named(ask, answer, text):
    with (
        RecordedAgent(HELLO + reply(2, "", answer)) as agent,
        Connection(agent.address) as client,
        pytest.raises(RpcError) as caught,
    ):
        ask(client)
    assert str(caught.value) == text


def test_strings_that_are_not_utf_8_pass_unchanged():
    answer = reply(2, "", {"Members": [{"Name": "n\udcff"}]})
    with RecordedAgent(HELLO + answer) as agent, Connection(agent.address) as client:
        assert client.members_filtered(name="n\udcff") == [{"Name": "n\udcff"}]
    assert b"\xa2n\xff" in agent.received


def test_the_client_waits_for_an_answer_up_to_its_limit():
    notices = []
    with RecordedAgent(HELLO) as agent:
        client = Connection(
            agent.address, waiting=lambda: notices.append(1), patience=0.01, silence_max=0.05
        )
        with client, pytest.raises(NoAnswer) as caught:
            client.members()
    assert caught.value.reason == f"no answer from {agent.address} to `members` within 0.05 s"
    assert "`timeout`" in caught.value.advice
    assert notices == [1]


def test_the_client_does_not_wait_longer_for_the_handshake():
    with RecordedAgent(b"") as agent:
        client = Connection(agent.address, silence_max=0.05)
        with client, pytest.raises(CannotConnect) as caught:
            client.members()
    assert caught.value.reason == f"no answer from {agent.address} to `members` within 0.05 s"


@pytest.mark.slow
def test_a_query_has_its_own_timeout_in_addition_to_the_limit():
    with (
        RecordedAgent(HELLO + reply(2)) as agent,
        Connection(agent.address, silence_max=0.5) as client,
    ):
        answers = client.query("load", timeout=0.25)
        with pytest.raises(NoAnswer, match=r"within 0\.75 s"):
            next(answers)


def test_a_stream_may_be_silent_for_longer_than_the_limit():
    with (
        RecordedAgent(HELLO + reply(2)) as agent,
        Connection(agent.address, silence_max=9) as client,
    ):
        log_lines(client)
        assert client._limit is None


def test_the_agent_can_be_reached_over_a_unix_socket(tmp_path):
    path = str(tmp_path / "rpc.sock")
    answers = HELLO + reply(2, "", {"Members": []})
    with RecordedAgent(answers, path=path) as agent, Connection(agent.address) as client:
        assert agent.address == f"unix:{path}"
        assert client.members() == []


@pytest.mark.slow
def test_a_write_to_a_unix_socket_has_a_time_limit(tmp_path):
    path = str(tmp_path / "rpc.sock")
    with socket.create_server(path, family=socket.AF_UNIX):
        expected = pytest.raises(RpcError, match=rf"^write unix {path}: i/o timeout$")
        with Connection(f"unix:{path}", timeout=0.05) as client, expected:
            client.call("event", {"Payload": bytes(50_000_000)})


def test_a_write_has_a_time_limit():
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        port = deaf.getsockname()[1]
        expected = pytest.raises(RpcError, match=rf"write tcp 127.0.0.1:{port}: i/o timeout")
        with Connection(f"127.0.0.1:{port}", timeout=0.05) as client, expected:
            client.call("event", {"Payload": bytes(50_000_000)})


def test_a_slow_answer_is_reported_once_and_awaited():
    notices = []

    def waiting():
        notices.append("waiting")
        agent.released.set()

    with RecordedAgent(HELLO + reply(2)) as agent:
        agent.released.clear()
        with Connection(agent.address, waiting=waiting, patience=0.01) as client:
            client.leave()
    assert notices == ["waiting"]


def test_records_of_several_streams_arrive_in_order_after_the_reply():
    asked, answers = frames("go-monitor", "client"), frames("go-monitor", "server")
    expected = recorded(answers, streams={2, 3})
    with RecordedAgent(answers) as agent, Connection(agent.address) as client:
        assert client.start("stream", {"Type": "*"}) == 2
        assert client.start("monitor", {"LogLevel": "INFO"}) == 3
        records = list(itertools.islice(client.records(), len(expected)))
        client.stop(3)
        client.stop(2)
    assert records == expected
    assert {seq for seq, _ in records} == {2, 3}
    assert agent.received == asked


def recorded(answers, *, streams):
    """Return Seq and body of each record that an agent sent."""
    unpacker = msgpack.Unpacker(raw=False)
    unpacker.feed(answers)
    records, seen = [], set()
    for header in unpacker:
        if header["Seq"] in streams:
            if header["Seq"] in seen:
                records.append((header["Seq"], unpacker.unpack()))
            seen.add(header["Seq"])
    return records


def test_records_that_arrive_before_a_reply_are_kept():
    early = [{"Log": str(number)} for number in range(3)]
    answers = HELLO + reply(2) + b"".join(reply(2, "", log) for log in early)
    answers += reply(3, "", {"Members": []}) + reply(2, "", {"Log": "late"})
    with RecordedAgent(answers, hangs_up=True) as agent, Connection(agent.address) as client:
        logs = log_lines(client)
        assert client.members() == []
        assert list(itertools.islice(logs, 4)) == ["0", "1", "2", "late"]
        with pytest.raises(ConnectionClosed):
            next(logs)


def test_records_that_arrived_before_a_reply_can_be_taken_without_waiting():
    answers = HELLO + reply(2) + reply(2, "", {"Log": "early"}) + reply(3, "", {"Members": []})
    with RecordedAgent(answers) as agent, Connection(agent.address) as client:
        client.start("monitor", {"LogLevel": "info"})
        assert client.members() == []
        assert client.take_records() == [{"Log": "early"}]
        assert client.take_records() == []


def test_records_that_arrive_before_a_reply_are_kept_up_to_a_limit():
    many = RECORDS_EARLY_MAX + 1
    answers = HELLO + reply(2) + many * reply(2, "", {"Log": "early"})
    answers += reply(3, "", {"Members": []}) + reply(2, "", {"Log": "late"})
    with RecordedAgent(answers, hangs_up=True) as agent, Connection(agent.address) as client:
        logs = log_lines(client)
        client.members()
        assert list(itertools.islice(logs, many)) == ["early"] * (many - 1) + ["late"]


def test_a_reply_to_a_join_without_a_number_counts_as_no_node():
    with RecordedAgent(HELLO + reply(2, "", {"Num": None}), hangs_up=True) as agent:
        assert Connection(agent.address).join(["127.0.0.1:17002"]) == 0


@pytest.mark.parametrize(
    "use",
    ["", "serfd.client.connection.Connection('127.0.0.1:1')"],
    ids=["import", "connect"],
)
def test_the_client_does_without_slow_modules(use):
    code = f"""
import serfd.client.connection, serfd.client.errors
try:
    {use or "pass"}
except serfd.client.errors.CannotConnect:
    pass
slow = {{"socket", "ssl", "selectors", "enum", "re", "typing", "dataclasses", "twisted"}}
print(*(slow | {{"encodings.idna"}}) & set(sys.modules))
"""
    done = subprocess.run(
        [sys.executable, "-S", "-c", f"import sys; sys.path[:0] = {sys.path!r}; {code}"],
        capture_output=True,
        text=True,
        check=True,
        env={**os.environ, "PYTHONSAFEPATH": "1"},
    )
    assert done.stdout == "\n"


def test_a_waiting_client_can_be_interrupted():
    code = (
        "import sys; from serfd.client.connection import Connection\n"
        "c = Connection(sys.argv[1], waiting=lambda: print('waiting', flush=True), patience=0.01)\n"
        "try: c.leave()\n"
        "except KeyboardInterrupt: print('interrupted')"
    )
    with RecordedAgent(b"") as agent:
        child = subprocess.Popen(
            [sys.executable, "-c", code, agent.address], stdout=subprocess.PIPE, text=True
        )
        with child:
            assert child.stdout is not None
            assert child.stdout.readline() == "waiting\n"
            child.send_signal(2)
            assert child.stdout.read() == "interrupted\n"


def wait_like_serfctl():
    with RecordedAgent(HELLO + reply(2)) as agent, Connection(agent.address) as client:
        client.start("stream", {"Type": "*"})
        next(client.records())


def wait_like_a_program():
    with (
        FakeAgent() as agent,
        Client(agent.address, "", None, 30.0).stream() as events,
    ):
        next(events)


@pytest.mark.slow
@pytest.mark.parametrize("wait", [wait_like_serfctl, wait_like_a_program])
def test_ctrl_c_ends_a_wait_for_records_even_if_it_has_not_interrupted_the_system_call(wait):
    """`interrupt_main` acts like a signal that arrives just before the call begins."""
    main, has_ended, was_in_time = threading.get_ident(), threading.Event(), []

    def is_waiting():
        stack = [each.line for each in traceback.extract_stack(sys._current_frames()[main])]
        return ".recv(" in stack[-1] and any(line.startswith("next(") for line in stack)

    def interrupt():
        until("the client waits for a record", is_waiting)
        _thread.interrupt_main()
        was_in_time.append(has_ended.wait(20))
        if not has_ended.is_set():
            signal.pthread_kill(main, signal.SIGINT)

    (thread := threading.Thread(target=interrupt)).start()
    with pytest.raises(KeyboardInterrupt):
        wait()
    has_ended.set()
    thread.join()
    assert was_in_time == [True]
