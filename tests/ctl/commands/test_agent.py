"""`serfctl plugins`, `reload` and `status`."""

import json
import sys

import pytest

from serfd.ctl.agent_output import plugins_text
from tests.ctl.runs import member_map
from tests.fake_agent import HELLO, RecordedAgent, frames, reply

PLUGIN = {
    "Name": "hosts", "State": "running", "Source": "hosts.py", "Durable": False, "Calls": 12,
    "Errors": 1, "Timeouts": 2, "Merged": 4, "Lost": 5, "Waiting": 6, "Seconds": 0.5,
    "LastError": "",
}  # fmt: skip


def test_plugins_are_listed_as_text_and_as_json(run):
    body = {"Plugins": [PLUGIN]}
    with RecordedAgent(HELLO + reply(2, "", body)) as agent:
        code, out, err = run("plugins", "-rpc-addr", agent.address)
    assert (code, err) == (0, "")
    assert out == plugins_text([PLUGIN])
    with RecordedAgent(HELLO + reply(2, "", body)) as agent:
        code, out, err = run("plugins", "-format=json", "-rpc-addr", agent.address)
    (found,) = json.loads(out)["plugins"]
    assert (found["name"], found["last_error"]) == ("hosts", "")
    with RecordedAgent(HELLO + reply(2, "", {"Plugins": []})) as agent:
        assert run("plugins", "-rpc-addr", agent.address) == (0, "No plugins are running.\n", "")


@pytest.mark.parametrize("at_terminal", [False, True])
@pytest.mark.parametrize("command", ["plugins", "reload"])
def test_files_that_never_run_are_named_only_at_a_terminal(run, monkeypatch, command, at_terminal):
    for stream in sys.stdout, sys.stderr:
        monkeypatch.setattr(stream, "isatty", lambda: at_terminal)
    monkeypatch.setattr("serfd.ctl.commands.agent.find_notice", lambda *_: "")
    body = {"Plugins": [], "NeedsRestart": [], "Failing": {}, "IgnoredFiles": ["a\nb"]}
    with RecordedAgent(HELLO + reply(2, "", body)) as agent:
        code, _, err = run(command, "-rpc-addr", agent.address)
    assert (code, err) == (0, "Note: a\\nb\n" if at_terminal else "")


def test_an_agent_without_the_plugins_command_is_reported(run):
    with RecordedAgent(HELLO + reply(2, "Unsupported command")) as agent:
        code, out, err = run("plugins", "-rpc-addr", agent.address)
    assert (code, out) == (1, "")
    assert err == (
        "Error querying agent: Unsupported command\n"
        "The agent does not know this command: it is not serfd, or another version of it.\n"
    )


@pytest.mark.parametrize(
    ("members", "code", "message"),
    [
        ([member_map("n1"), member_map("n2")], 0, ""),
        ([member_map("n1")], 0, ""),
        (
            [member_map("n1"), member_map("n2", Status="failed")],
            1,
            "serfctl status: 1 problem(s)\n",
        ),
    ],
)
def test_a_status_says_whether_there_is_a_problem(run, members, code, message):
    answers = frames("go-stats", "server") + reply(3, "", {"Members": members})
    with RecordedAgent(answers) as agent:
        found, out, err = run("status", "-rpc-addr", agent.address)
    assert (found, err) == (code, message)
    assert out.startswith("Agent:         n1 at 10.0.0.1:1\nState:         ")
    with RecordedAgent(answers) as agent:
        found, out, err = run("status", "-format=json", "-rpc-addr", agent.address)
    assert (found, err) == (code, message)
    assert len(json.loads(out)["problems"]) == code


@pytest.mark.parametrize("at_terminal", [False, True])
def test_hooks_are_listed_only_at_a_terminal_and_in_json(run, monkeypatch, at_terminal):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: at_terminal)
    answers = HELLO + reply(2, "", {"Plugins": [PLUGIN | {"Hooks": ["member_failed"]}]})
    with RecordedAgent(answers) as agent:
        _, _, err = run("plugins", "-rpc-addr", agent.address)
    assert err == ("Hooks of hosts: member_failed\n" if at_terminal else "")
    with RecordedAgent(answers) as agent:
        _, out, err = run("plugins", "-format=json", "-rpc-addr", agent.address)
    assert (json.loads(out)["plugins"][0]["hooks"], err) == (["member_failed"], "")


@pytest.mark.parametrize("at_terminal", [False, True])
def test_a_reload_names_an_unchanged_plugin_only_at_a_terminal_or_with_a_warning(
    run, monkeypatch, at_terminal
):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: at_terminal)
    same = {"Name": "same", "Change": "unchanged", "Hooks": ["start"], "Warnings": []}
    edited = same | {"Name": "edited", "Change": "replaced"}
    odd = same | {"Name": "odd", "Warnings": ["look"]}
    body = {"NeedsRestart": [], "Failing": {}, "Plugins": [same, edited, odd]}
    with RecordedAgent(HELLO + reply(2, "", body)) as agent:
        code, out, err = run("reload", "-rpc-addr", agent.address)
    assert (code, out) == (0, "Reload complete\n")
    assert err.splitlines() == [
        *(["Plugin same: unchanged (hooks: start)"] if at_terminal else []),
        "Plugin edited: replaced (hooks: start)",
        "Plugin odd: unchanged (hooks: start)",
        "  Warning for odd: look",
    ]


def test_a_notice_that_gets_no_answer_is_left_out(run, monkeypatch):
    for stream in (sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    monkeypatch.setattr("serfd.ctl.invocation.NOTICE_TIMEOUT", "100ms")
    with RecordedAgent(HELLO + reply(2, "", {"Plugins": []})) as agent:
        assert run("plugins", "-rpc-addr", agent.address) == (0, "No plugins are running.\n", "")
