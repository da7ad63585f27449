"""`serfctl event` and `query`."""

import signal
import sys
import time

import pytest

from serfd.base.unheard import ALONE, CUT_OFF
from tests.ctl.runs import done, member_map, record, started
from tests.fake_agent import HELLO, RecordedAgent, reply


@pytest.mark.usefixtures("as_serf")
def test_wait_all_is_only_sent_if_given(run):
    for words, asked in ((["-wait-all"], True), ([], False)):
        with RecordedAgent(HELLO + reply(2) + done()) as agent:
            assert run("query", *words, "-rpc-addr", agent.address, "x")[0] == 0
        assert (b"\xa7WaitAll\xc3" in agent.received) is asked


def test_an_agent_that_has_not_identified_the_event_is_not_asked_again(run):
    with RecordedAgent(HELLO + reply(2), hangs_up=True) as agent:
        began = time.monotonic()
        code, _, err = run("event", "-wait", "-timeout=20s", "-rpc-addr", agent.address, "x")
        assert time.monotonic() - began < 10
    assert (code, err) == (2, "Not finished: the agent has stopped reporting\n")
    assert b"event-outcome" not in agent.received


@pytest.mark.usefixtures("as_serf")
def test_answers_without_a_sender_are_not_counted(run):
    answers = reply(2) + record(2, "n1") + record(2, "") + record(2, "", "response") + done()
    with RecordedAgent(HELLO + answers) as agent:
        code, out, _ = run("query", "-rpc-addr", agent.address, "x")
    assert (code, out) == (
        0, "Query 'x' dispatched\nAck from 'n1'\nTotal Acks: 1\nTotal Responses: 0\n",
    )  # fmt: skip


def test_if_the_agent_closes_during_a_query_the_answers_so_far_are_printed(run):
    with RecordedAgent(HELLO + reply(2) + record(2, "n1"), hangs_up=True) as agent:
        code, out, err = run("query", "-rpc-addr", agent.address, "x")
    assert code == 0
    assert out.endswith("Ack from 'n1'\nTotal Acks: 1\nTotal Responses: 0\n")
    assert err == "The agent closed the connection: these are the answers until then.\n"


@pytest.mark.parametrize(
    ("argv", "answers", "printed", "message"),
    [
        (
            ["query", "x"],
            reply(2) + record(2, "n1"),
            ["Query 'x' dispatched\n", "Ack from 'n1'\n"],
            "Query interrupted\n",
        ),
        (
            ["reachability", "-verbose"],
            reply(2, "", {"Members": [member_map("n1")]}) + reply(3) + record(3, "n1"),
            ["Total members: 1, live members: 1\n", "Starting reachability test...\n",
             "\tAck from 'n1'\n"],
            "Test interrupted\n",
        ),
    ],
)  # fmt: skip
def test_an_interrupted_query_prints_no_totals(argv, answers, printed, message):
    with (
        RecordedAgent(HELLO + answers) as agent,
        started(argv[0], "-rpc-addr", agent.address, *argv[1:]) as child,
    ):
        assert child.stdout is not None
        assert [child.stdout.readline() for _ in printed] == printed
        child.send_signal(signal.SIGINT)
        assert child.communicate() == ("", message)
    assert child.returncode == 1


def test_a_negative_timeout_does_not_shorten_the_wait_for_the_end_of_a_query(run):
    with RecordedAgent(HELLO + reply(2), hangs_up=True) as agent:
        code, _, err = run("query", "-rpc-addr", agent.address, "-timeout=-1h", "load")
    assert (code, err) == (
        0,
        "The agent closed the connection: these are the answers until then.\n",
    )


@pytest.mark.parametrize("at_terminal", [True, False])
@pytest.mark.parametrize(
    ("command", "error", "setting"),
    [
        ("event", "user event exceeds configured limit of 512 bytes before encoding", "user_event"),
        ("event -wait", "encoded user event exceeds configured limit of 512 bytes", "user_event"),
        ("query", "query exceeds limit of 1024 bytes", "query"),
        ("query", "query exceeds limit of 1398 bytes: it fits no packet", ""),
    ],
)
def test_a_person_learns_which_setting_limits_the_size(
    run, monkeypatch, at_terminal, command, error, setting
):
    for stream in sys.stdout, sys.stderr:
        monkeypatch.setattr(stream, "isatty", lambda: at_terminal)
    with RecordedAgent(HELLO + reply(2, error)) as agent:
        code, _, err = run(*command.split(), "-rpc-addr", agent.address, "big")
    lines = [line for line in err.splitlines() if not line.startswith("Waiting for")]
    assert (code, lines[0]) == (1, f"Error sending {command.split()[0]}: {error}")
    if at_terminal and setting:
        assert f" {setting}_size_limit " in lines[1]
    else:
        assert len(lines) == 1


@pytest.mark.parametrize(
    ("error", "status", "said"),
    [(CUT_OFF, 3, "Do not send it again"), (ALONE, 0, "Note: no other member is alive")],
)
def test_an_event_that_nobody_has_heard_is_reported(run, error, status, said):
    with RecordedAgent(HELLO + reply(2, error)) as agent:
        code, out, err = run("event", "-rpc-addr", agent.address, "deploy")
    assert (code, "dispatched!" in out) == (status, not status)
    assert said in err
    assert b"FailIfUnheard\xc3" in agent.received
