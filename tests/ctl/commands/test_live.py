"""`serfctl monitor` and `members -watch`."""

import json
import signal

from tests.ctl.runs import member_map, recorded, started
from tests.fake_agent import HELLO, RecordedAgent, reply


def test_the_monitor_prints_each_event_and_log_line_as_a_line_of_json(run):
    answers = [
        HELLO, reply(2), reply(3),
        reply(2, "", {"Event": "member-join", "Members": [member_map("n2", Tags={"a": "\x9b<"})]}),
        reply(3, "", {"Log": "2026/11/23 [INFO] two\nlines \u2028"}),
        reply(2, "", {"Event": "user", "LTime": 7, "Name": "deploy", "Payload": b"v1\xff",
                      "Coalesce": True}),
        reply(2, "", {"Event": "query", "ID": 1, "LTime": 8, "Name": "load", "Payload": None}),
    ]  # fmt: skip
    with RecordedAgent(b"".join(answers), hangs_up=True) as agent:
        code, out, err = run("monitor", "-format=json", "-rpc-addr", agent.address)
    assert code == 1
    assert "Remote side ended the monitor!" in err
    assert [json.loads(line) for line in out.splitlines()] == [
        {
            "event": "member-join",
            "members": [
                {"name": "n2", "addr": "10.0.0.1:1", "port": 1, "tags": {"a": "\x9b<"},
                 "status": "alive", "protocol": {"max": 0, "min": 0, "version": 0}},
            ],
        },
        {"log": "2026/11/23 [INFO] two\nlines \u2028"},
        {"event": "user", "coalesce": True, "ltime": 7, "name": "deploy", "payload": "v1\ufffd"},
        {"event": "query", "id": 1, "ltime": 8, "name": "load", "payload": ""},
    ]  # fmt: skip
    assert out.isascii()


def change(kind, *names):
    return reply(2, "", {"Event": f"member-{kind}", "Members": [*map(member_map, names)]})


def test_changes_of_members_are_printed_as_they_come_until_an_interrupt():
    here = [member_map("n3", Status="failed"), member_map("n1")]
    answers = HELLO + reply(2) + change("join", "n2") + reply(3, "", {"Members": here})
    answers += change("failed", "n3", "n4")
    with (
        RecordedAgent(answers, when=(b"stop", reply(4))) as agent,
        started("members", "-watch", "-rpc-addr", agent.address) as child,
    ):
        assert child.stdout is not None
        lines = [child.stdout.readline() for _ in range(5)]
        child.send_signal(signal.SIGINT)
        assert child.communicate() == ("", "")
    assert child.returncode == 0
    assert [line.split(maxsplit=2)[2] for line in lines] == [
        "alive    n1  10.0.0.1:1\n", "failed   n3  10.0.0.1:1\n",
        "join     n2  10.0.0.1:1\n", "failed   n3  10.0.0.1:1\n", "failed   n4  10.0.0.1:1\n",
    ]  # fmt: skip
    assert b"member-join,member-leave,member-failed,member-update,member-reap" in agent.received
    assert agent.received.endswith(b"\x82\xa7Command\xa4stop\xa3Seq\x04\x81\xa4Stop\x02")


def test_watching_ends_with_the_agent(run):
    answers = HELLO + reply(2) + reply(3, "", {"Members": []}) + change("leave", "n2")
    with RecordedAgent(answers, hangs_up=True) as agent:
        code, out, err = run("members", "-watch", "-format=json", "-rpc-addr", agent.address)
    assert code == 1
    assert json.loads(out)["event"] == "leave"
    assert err == (
        "\nRemote side ended the watch! This usually means that the\n"
        "remote side has exited or crashed.\n"
    )


def test_the_monitor_prints_log_lines_and_events_until_the_agent_is_gone(run):
    with recorded("go-monitor") as agent:
        code, out, err = run("monitor", "-rpc-addr", agent.address)
    assert code == 1
    assert "[INFO] agent: Serf agent starting\n" in out
    assert (
        'Event Info:\n\tEvent: "user"\n\tCoalesce: false\n\tLTime: 1\n\tName: "ev1"\n'
        '\tPayload: "pay"\n'
    ) in out
    assert err == (
        "\nRemote side ended the monitor! This usually means that the\n"
        "remote side has exited or crashed.\n"
    )


def test_an_invalid_log_level_is_refused_by_the_agent(run):
    answers = HELLO + reply(2) + reply(3, "Unknown log level: ZZZ")
    with RecordedAgent(answers) as agent:
        found = run("monitor", "-log-level", "zzz", "-rpc-addr", agent.address)
    assert found == (1, "", "Error starting monitor: Unknown log level: ZZZ\n")
    assert b"\xa8LogLevel\xa3zzz" in agent.received


def test_an_invalid_record_ends_the_monitor(run):
    answers = HELLO + reply(2) + reply(3) + reply(2, "", {"Event": "member-join", "Members": [5]})
    with RecordedAgent(answers) as agent:
        code, out, err = run("monitor", "-rpc-addr", agent.address)
    assert (code, out) == (1, "")
    assert err.startswith("Error starting monitor: the agent's answer is not in Serf's format: ")


def test_an_interrupt_stops_the_streams_and_ends_the_monitor():
    answers = HELLO + reply(2) + reply(3) + reply(3, "", {"Log": "hello"})
    with (
        RecordedAgent(answers, when=(b"stop", reply(4) + reply(5))) as agent,
        started("monitor", "-rpc-addr", agent.address) as child,
    ):
        assert child.stdout is not None
        assert child.stdout.readline() == "hello\n"
        child.send_signal(signal.SIGINT)
        assert child.communicate() == ("", "")
    assert child.returncode == 0
    assert agent.received.endswith(
        b"\x82\xa7Command\xa4stop\xa3Seq\x04\x81\xa4Stop\x03"
        b"\x82\xa7Command\xa4stop\xa3Seq\x05\x81\xa4Stop\x02"
    )


def test_an_interrupt_ends_the_monitor_even_if_the_agent_closes():
    answers = HELLO + reply(2) + reply(3) + reply(3, "", {"Log": "hello"})
    with (
        RecordedAgent(answers, when=(b"stop", b"")) as agent,
        started("monitor", "-rpc-addr", agent.address) as child,
    ):
        assert child.stdout is not None
        assert child.stdout.readline() == "hello\n"
        child.send_signal(signal.SIGINT)
        assert child.communicate() == ("", "")
    assert child.returncode == 0
