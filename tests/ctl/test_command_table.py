"""The table of commands: the help it makes, and commands against recorded agents."""

import json
import sys
from annotationlib import Format, get_annotations
from importlib import import_module

import pytest

from serfd.config.options import parse
from serfd.ctl.command_table import COMMANDS
from tests.ctl.runs import (
    KEY,
    OLD_KEY,
    UNKNOWN_KEY,
    recorded,
)
from tests.fake_agent import HELLO, RecordedAgent, frames, reply

# Recorded conversations of real agents.


@pytest.mark.parametrize(
    ("name", "argv", "printed"),
    [
        (
            "go-event",
            ["event", "-coalesce", "deploy", "v1.2"],
            "Event 'deploy' dispatched! Coalescing enabled: true\n",
        ),
        (
            "go-event-nopayload",
            ["event", "-coalesce=false", "deploy"],
            "Event 'deploy' dispatched! Coalescing enabled: false\n",
        ),
        (
            "go-query",
            ["query", "-timeout=1s", "load", "pp"],
            "Query 'load' dispatched\nAck from 'n1'\nResponse from 'n1': hi-from-n1\n"
            "Ack from 'n3'\nAck from 'n2'\nTotal Acks: 3\nTotal Responses: 1\n",
        ),
        (
            "go-query-default-timeout",
            ["query", "-format", "json", "nobody"],
            '{\n  "Acks": [\n    "n1",\n    "n2",\n    "n3"\n  ],\n  "Responses": {}\n}\n',
        ),
        (
            "go-query-filtered",
            ["query", "-node=n1", "-node", "n2", "-tag=role=web", "-no-ack", "-relay-factor=1",
             "-timeout", "1000ms", "load"],
            "Query 'load' dispatched\nResponse from 'n1': hi-from-n1\nTotal Responses: 1\n",
        ),
        (
            "go-query-filtered",
            ["query", "-node=n1", "-node", "n2", "-tag=role=web", "-no-ack", "-relay-factor=1",
             "-timeout", "0.5s500ms", "-format=json", "load"],
            '{\n  "Acks": null,\n  "Responses": {\n    "n1": "hi-from-n1\\n"\n  }\n}\n',
        ),
        (
            "go-reachability",
            ["reachability"],
            "Total members: 3, live members: 3\nStarting reachability test...\n"
            "Successfully contacted all live nodes\n",
        ),
        ("go-rtt", ["rtt", "n1", "n2"], "Estimated n1 <-> n2 rtt: 0.932 ms\n"),
        (
            "go-keys-install",
            ["keys", "-install", KEY],
            "==> Installing key on all members...\n==> Successfully installed key!\n",
        ),
        (
            "go-keys-use",
            ["keys", "-use", KEY],
            "==> Changing primary key on all members...\n==> Successfully changed primary key!\n",
        ),
        (
            "go-keys-remove",
            ["keys", "-remove", OLD_KEY],
            "==> Removing key on all members...\n==> Successfully removed key!\n",
        ),
        (
            "go-keys-list",
            ["keys", "-list"],
            "==> Asking all members for installed keys...\n"
            f"==> Keys gathered, listing cluster keys...\n\n{OLD_KEY}  [2/2]\n",
        ),
    ],
)  # fmt: skip
@pytest.mark.usefixtures("as_serf")
def test_a_command_sends_and_prints_the_same_as_serf(run, name, argv, printed):
    with recorded(name) as agent:
        found = run(argv[0], "--rpc-addr", agent.address, *argv[1:])
    assert found == (0, printed, "")
    # A query has one more field, which Serf ignores: a map of eight entries instead of seven.
    assert agent.received.replace(b"\x88\xa9EndAtOnce\xc3", b"\x87") == frames(name, "client")


@pytest.mark.parametrize(
    ("name", "argv", "printed", "message"),
    [
        (
            "go-event-too-big",
            ["event", "big", "x" * 600],
            "",
            "Error sending event: user event exceeds configured limit of 512 bytes before "
            "encoding\n",
        ),
        (
            "go-query-reserved",
            ["query", "_serf_conflict", "n1"],
            "",
            "Error sending query: Queries cannot contain the '_serf_' prefix\n",
        ),
        (
            "go-query-too-big",
            ["query", "big", "x" * 1100],
            "",
            "Error sending query: query exceeds limit of 1024 bytes\n",
        ),
        (
            "go-rtt-unknown",
            ["rtt", "nope"],
            "",
            'Could not find a coordinate for node "nope"\n',
        ),
        (
            "go-keys-install-badbase64",
            ["keys", "-install", "xx"],
            "==> Installing key on all members...\n",
            "Error installing key: illegal base64 data at input byte 0\n",
        ),
        (
            "go-keys-use-unknown",
            ["keys", "-use", UNKNOWN_KEY],
            "==> Changing primary key on all members...\n",
            "failed:  k1  Requested key is not in the keyring\n"
            "failed:  k2  Requested key is not in the keyring\n\n"
            "Error changing primary key: 2/2 nodes reported failure\n",
        ),
        (
            "go-keys-remove-primary",
            ["keys", "-remove", KEY],
            "==> Removing key on all members...\n",
            "failed:  k1  Removing the primary key is not allowed\n"
            "failed:  k2  Removing the primary key is not allowed\n\n"
            "Error removing key: 2/2 nodes reported failure\n",
        ),
        (
            "go-keys-list-plain",
            ["keys", "-list"],
            "==> Asking all members for installed keys...\n",
            "failed:  n1  Keyring is empty (encryption not enabled)\n"
            "failed:  n2  Keyring is empty (encryption not enabled)\n"
            "failed:  n3  Keyring is empty (encryption not enabled)\n\n"
            "Failed to gather member keys: 3/3 nodes reported failure\n",
        ),
    ],
)
@pytest.mark.usefixtures("as_serf")
def test_errors_are_printed_to_stderr_in_serfs_words(run, name, argv, printed, message):
    with recorded(name) as agent:
        found = run(argv[0], "-rpc-addr", agent.address, *argv[1:])
    assert found == (1, printed, message)


REFUSED = HELLO + 2 * reply(2, "Authentication required")


@pytest.mark.parametrize(
    ("argv", "prefix"),
    [
        (["event", "x"], "Error sending event: "),
        (["keys", "-list"], "Failed to gather member keys: "),
        (["keys", "-use", "AAAA"], "Error changing primary key: "),
        (["members", "-watch"], "Error starting stream: "),
        (["query", "x"], "Error sending query: "),
        (["reachability"], "Error getting members: "),
        (["rtt", "x"], "Error querying agent: "),
        (["rtt", "x", "y"], "Error getting coordinates: "),
        (["status"], "Error querying agent: "),
    ],
)
def test_a_missing_token_is_reported(run, argv, prefix):
    with RecordedAgent(REFUSED) as agent:
        code, _, err = run(argv[0], "-rpc-addr", agent.address, *argv[1:])
    assert code == 1
    assert err == (
        f"{prefix}Authentication required\n"
        "The agent requires its rpc_auth: pass it with -rpc-auth or SERF_RPC_AUTH.\n"
    )


# Invalid command lines.


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["query", "-tag", "role"], "Error: Invalid tag: 'role'\nExpected KEY=VALUE.\n"),
        (["query", "-format=xml", "x"], "Invalid format: xml\nExpected text or json.\n"),
        (["query", "-relay-factor=256", "x"], "Relay factor must be between 0 and 255\n"),
        (["query", "-relay-factor", "-1", "x"], "Relay factor must be between 0 and 255\n"),
        (
            ["keys", "-list", "-use", "x"],
            "Only one of -install, -use, -remove, or -list allowed\n",
        ),
        *(
            (
                [*words, "-format", "xml"],
                'Encoding error: Invalid output format "xml"\nExpected text or json.\n',
            )
            for words in (["join", "x"], ["keys"], ["reachability"], ["rtt"], ["status"],
                          ["version"], ["members", "-watch"])
        ),
    ],
)  # fmt: skip
def test_an_invalid_value_is_reported_before_anything_is_sent(run, argv, message):
    assert run(*argv) == (1, "", message)


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["event"], "An event name must be specified."),
        (
            ["event", "a", "b", "c"],
            "Too many command line arguments. Only a name and payload must be specified.",
        ),
        (["query"], "A query name must be specified."),
        (
            ["query", "a", "b", "c"],
            "Too many command line arguments. Only a name and payload must be specified.",
        ),
        (["keys"], "One of -install, -use, -remove or -list must be specified."),
        (["keys", "-list=false"], "One of -install, -use, -remove or -list must be specified."),
        (["rtt"], "One or two node names must be specified"),
        (["rtt", "a", "b", "c"], "One or two node names must be specified"),
        (
            ["members", "-watch", "-name=n.*"],
            "-watch shows all changes: it cannot be combined with filters.",
        ),
        (["completion"], "A shell must be specified: bash, zsh, fish."),
        (["completion", "csh"], "A shell must be specified: bash, zsh, fish."),
    ],
)
def test_misuse_prints_the_commands_help(run, argv, message):
    code, out, err = run(*argv)
    assert (code, out) == (1, "")
    assert err.startswith(f"{message}\n\nUsage: serfctl {argv[0]} ")


@pytest.mark.parametrize(
    ("name", "argv", "found"),
    [
        ("go-event", ["event", "-coalesce=true", "-format=json", "deploy", "v1.2"],
         {"event": "deploy", "coalesce": True}),
        ("go-event-nopayload", ["event", "-coalesce=false", "-format=json", "deploy"],
         {"event": "deploy", "coalesce": False}),
        ("go-leave", ["leave", "-format", "json"], {"left": True}),
        ("go-tags", ["tags", "-set", "role=web", "-set", "dc=east", "-delete", "x", "-format=json"],
         {"set": {"role": "web", "dc": "east"}, "deleted": ["x"]}),
    ],
)  # fmt: skip
def test_results_can_be_printed_as_json(run, name, argv, found):
    with recorded(name) as agent:
        code, out, err = run(argv[0], "-rpc-addr", agent.address, *argv[1:])
    assert (code, err) == (0, "")
    assert json.loads(out) == found


@pytest.mark.parametrize("command", ["event x", "force-leave x", "leave", "tags -set a=b"])
def test_an_invalid_format_is_reported_before_anything_is_sent(run, command):
    name, *rest = command.split()
    found = run(name, "-format=xml", "-rpc-addr", "127.0.0.1:1", *rest)
    error = 'Encoding error: Invalid output format "xml"\nExpected text or json.\n'
    assert found == (1, "", error)


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        ("status", {"agent": {"name": "n1"}}),
        ("status", {"agent": {"name": "n1"}, "serf": {"health_score": "high"}}),
        ("rtt x", {}),
        ("plugins", {"Plugins": [{"Name": 5}]}),
        ("keys -list", {"NumNodes": 1, "Keys": 5}),
        ("keys -list", {"Messages": 5}),
        ("keys -list -format=json", {"Messages": {}}),
    ],
)
def test_an_invalid_answer_is_an_error_and_not_a_traceback(run, command, answer):
    answers = HELLO + reply(2, "", answer) + reply(3, "", {"Members": [{"Status": "alive"}]})
    with RecordedAgent(answers) as agent:
        code, _, err = run(*command.split(), "-rpc-addr", agent.address)
    assert code == 1
    assert "the agent's answer is not in Serf's format: " in err


@pytest.mark.parametrize("command", COMMANDS.values(), ids=list(COMMANDS))
def test_every_command_has_a_function(command):
    module, name = command.function.split(".")
    function = getattr(import_module(f"serfd.ctl.commands.{module}"), name)
    assert get_annotations(function, format=Format.STRING) == {"given": "Parsed", "return": "str"}


def test_an_option_is_a_flag_in_every_command_or_in_none():
    flags: dict[str, bool] = {}
    for command in COMMANDS.values():
        for option in command.options:
            if (command.name, option.name) != ("permissions", "install"):
                assert flags.setdefault(option.name, option.flag) is option.flag


@pytest.mark.parametrize("command", COMMANDS.values(), ids=list(COMMANDS))
def test_json_is_a_flag_of_each_command_that_has_a_format(run, command):
    unknown = "-bogus" if "-format text|json" in command.help() else "-json"
    assert f"not defined: {unknown}\n" in run(command.name, "-json", "-bogus")[2]


def test_the_key_to_install_may_come_before_its_command(run):
    with RecordedAgent(HELLO + reply(2, "", {})) as agent:
        assert run("-install", "KEY", "keys", "-rpc-addr", agent.address)[0] == 0


@pytest.mark.parametrize("argv", [["help"], ["--help"], []])
def test_at_a_terminal_the_usage_lists_each_command_once_under_its_task(run, monkeypatch, argv):
    for stream in (sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    _, out, err = run(*argv)
    groups = {
        heading: [row.split()[0] for row in rows]
        for heading, *rows in map(str.splitlines, (out + err).strip().split("\n\n"))
        if rows and rows[0].startswith("    ")
    }
    assert next(iter(groups.values())) == [
        "members",
        "join",
        "leave",
        "status",
        "plugins",
        "reload",
    ]
    assert groups["Other:"] == ["help", "version"]
    assert sorted(name for each in groups.values() for name in each) == ["agent", *COMMANDS]


def test_the_usage_lists_all_commands(run):
    code, out, err = run("--help")
    assert (code, err) == (0, "")
    assert out.startswith(
        "Usage: serfctl [--version] [--help] <command> [<args>]\n\nAvailable commands are:\n"
        "    agent           Runs the daemon itself, as serfd does\n"
    )
    names = [line.split()[0] for line in out.split("\n\n")[1].splitlines()[1:]]
    assert sorted(names) == sorted(["agent", *COMMANDS])
    assert run("help") == (0, out, "")


@pytest.mark.parametrize("name", list(COMMANDS))
@pytest.mark.parametrize("argv", ["{} --help", "{} -h", "{} x -help", "help {}", "--help {}"])
def test_the_help_of_a_command_lists_all_its_options(run, name, argv):
    command = COMMANDS[name]
    code, out, err = run(*argv.format(name).split())
    assert (code, err) == (0, "")
    assert out.startswith(f"Usage: serfctl {name}")
    assert command.summary in out
    assert command.example in out
    assert all(f"\n  -{option.name}" in out and option.help in out for option in command.options)
    assert max(map(len, out.split("\n"))) <= 90


def test_the_help_of_commands_that_need_an_agent_describes_the_environment():
    asks_nobody = {
        "completion",
        "help",
        "init",
        "keygen",
        "permissions",
        "plugin",
        "token",
        "version",
    }
    for name, command in COMMANDS.items():
        message = "SERF_RPC_ADDR" in command.help() and "SERF_RPC_AUTH" in command.help()
        assert message is (name not in asks_nobody)


@pytest.mark.parametrize("command", [c for c in COMMANDS.values() if c.example])
def test_examples_are_valid_command_lines(command):
    words = command.example.replace("'", "").split()
    assert words[:2] == ["serfctl", command.name]
    parsed = parse(words[2:], command.options, options_first=command.options_first)
    assert bool(parsed.arguments) <= bool(command.arguments)


@pytest.mark.parametrize(
    ("name", "argv"),
    [("go-event", ["deploy", "v1.2"]), ("go-event-nopayload", ["-coalesce=false", "deploy"])],
)
def test_a_link_named_serf_coalesces_as_serf_does(run, monkeypatch, name, argv):
    monkeypatch.setattr(sys, "argv", ["/usr/local/bin/serf"])
    with recorded(name) as agent:
        run("event", "--rpc-addr", agent.address, *argv)
    assert agent.received == frames(name, "client")
