"""serfctl's command lines: dispatch, errors, exit statuses, the process."""

import json
import os
import pty
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from serfd import __version__
from serfd.ctl.command_table import COMMANDS, general_usage
from tests.ctl.runs import (
    SERFCTL,
    member_map,
    recorded,
    started,
)
from tests.fake_agent import HELLO, RecordedAgent, frames, reply

CLI_SPEC = Path(__file__).parents[2] / "docs" / "spec" / "cli.md"

# Commands against recorded agents.


@pytest.mark.parametrize(
    ("name", "argv", "printed"),
    [
        ("go-join", "join 127.0.0.1:17002", "Successfully joined cluster by contacting 1 nodes.\n"),
        ("go-leave", "leave", "Graceful leave complete\n"),
        ("go-tags", "tags -set color=red -delete dc", "Successfully updated agent tags\n"),
        ("go-members-filtered-nomatch", "members -name zzz", "\n"),
        (
            "go-members-filtered-nomatch",
            "members -name zzz -format json",
            '{\n  "members": null\n}\n',
        ),
        (
            "go-members-filtered-empty",
            "members",
            "n1  127.0.0.1:17001  alive  dc=east,role=web\n"
            "n2  127.0.0.1:17002  alive  role=db\n"
            "n3  127.0.0.1:17003  alive\n",
        ),
        (
            "go-members-filtered",
            "members -name n.* -status=alive --tag role=web|db -detailed",
            "n1  127.0.0.1:17001  alive  dc=east,role=web  "
            "Protocol Version: 5  Available Protocol Range: [2, 5]\n"
            "n2  127.0.0.1:17002  alive  role=db           "
            "Protocol Version: 5  Available Protocol Range: [2, 5]\n",
        ),
    ],
)
@pytest.mark.usefixtures("as_serf")
def test_a_command_sends_and_prints_the_same_as_serf(run, name, argv, printed):
    with recorded(name) as agent:
        found = run(*argv.split(), "--rpc-addr", agent.address)
    assert found == (0, printed, "")
    assert agent.received == frames(name, "client")


def test_members_are_printed_as_json_in_serfs_format(run):
    with recorded("go-members-filtered-empty") as agent:
        code, out, err = run("members", "-format=json", "-rpc-addr", agent.address)
    assert (code, err) == (0, "")
    assert out.startswith(
        '{\n  "members": [\n    {\n      "name": "n1",\n      "addr": "127.0.0.1:17001",\n'
        '      "port": 17001,\n      "tags": {\n        "dc": "east",\n        "role": "web"\n'
        '      },\n      "status": "alive",\n      "protocol": {\n        "max": 5,\n'
        '        "min": 2,\n        "version": 5\n      }\n    },\n'
    )
    assert [member["name"] for member in json.loads(out)["members"]] == ["n1", "n2", "n3"]
    assert out == json.dumps(json.loads(out), indent=2) + "\n"


def test_info_prints_sections_of_sorted_values(run):
    with recorded("go-stats") as agent:
        code, out, err = run("info", "-rpc-addr", agent.address)
    assert (code, err) == (0, "")
    assert out.startswith("agent:\n\tname = n1\nevent_handlers:\n\tquery:load = ")
    assert out.endswith("tags:\n\tdc = east\n\trole = web\n")


def test_info_prints_sorted_json(run):
    with recorded("go-stats") as agent:
        code, out, err = run("info", "-format", "json", "-rpc-addr", agent.address)
    assert (code, err) == (0, "")
    assert out == json.dumps(json.loads(out), indent=2, sort_keys=True) + "\n"
    assert json.loads(out)["agent"] == {"name": "n1"}


def test_the_deprecated_role_is_a_tag_pattern(run):
    with recorded("go-members-filtered-nomatch") as agent:
        code, out, err = run("members", "-role", "web", "-rpc-addr", agent.address)
    assert (code, out) == (0, "\n")
    assert err == "Deprecation warning: 'Role' has been replaced with 'Tags'\n"
    assert b"\xa4Tags\x81\xa4role\xa3web" in agent.received


@pytest.mark.parametrize(
    ("name", "argv", "message"),
    [
        (
            "go-join-fail",
            "join 127.0.0.1:1",
            "Error joining the cluster: 1 error occurred:\n\t* Failed to join 127.0.0.1: "
            "dial tcp 127.0.0.1:1: connect: connection refused\n\n\n",
        ),
        (
            "go-tags-too-big",
            "tags -set a=b",
            "Error setting tags: Encoded length of tags exceeds limit of 512 bytes\n",
        ),
        (
            "go-members-filtered-badregex",
            "members -name (",
            "Error retrieving members: client closed\n"
            "Agents close the connection when a pattern is not a valid regex.\n",
        ),
        (
            "go-members-filtered-badregex",
            "members",
            "Error retrieving members: client closed\n",
        ),
        (
            "go-auth-missing",
            "members",
            "Error retrieving members: Authentication required\n"
            "The agent requires its rpc_auth: pass it with -rpc-auth or SERF_RPC_AUTH.\n",
        ),
        (
            "go-auth-missing",
            "monitor",
            "Error starting stream: Authentication required\n"
            "The agent requires its rpc_auth: pass it with -rpc-auth or SERF_RPC_AUTH.\n",
        ),
        (
            "go-auth-wrong",
            "leave -rpc-auth wrong",
            "Error connecting to Serf agent: Invalid authentication token\n"
            "The agent requires its rpc_auth: pass it with -rpc-auth or SERF_RPC_AUTH.\n",
        ),
    ],
)
def test_errors_of_the_agent_are_printed_to_stderr(run, name, argv, message):
    with recorded(name) as agent:
        found = run(*argv.split(), "-rpc-addr", agent.address)
    assert found == (1, "", message)


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        ("members", {"Members": [5]}),
        ("members", {"Members": [{"Name": 5}]}),
        ("members", {"Members": [{"Tags": "x"}]}),
        ("members -detailed", {"Members": [{"Addr": 5}]}),
        ("members -format json", {"Members": [{"Name": 5}, {"Name": "a"}]}),
        ("info", {"agent": {"name": 5}}),
        ("info -format json", {"agent": {"name": "a", b"x": "b"}}),
    ],
)
def test_an_invalid_answer_is_an_error_and_not_a_traceback(run, command, answer):
    with RecordedAgent(HELLO + reply(2, "", answer)) as agent:
        code, out, err = run(*command.split(), "-rpc-addr", agent.address)
    assert (code, out) == (1, "")
    assert ": the agent's answer is not in Serf's format: " in err


def test_a_refused_connection_is_reported_with_advice(run):
    code, out, err = run("members", "-rpc-addr", "127.0.0.1:1")
    assert (code, out) == (1, "")
    assert err == (
        "Error connecting to Serf agent: dial tcp 127.0.0.1:1: connect: connection refused\n"
        "Is serfd running there? If it listens elsewhere, set -rpc-addr or SERF_RPC_ADDR to "
        "HOST:PORT or unix:PATH.\n"
    )


# Invalid command lines.


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["members", "-tag", "bad"], "Error: Invalid tag: 'bad'\nExpected KEY=VALUE.\n"),
        (["members", "-tag", "=x"], "Error: Invalid tag: '=x'\nExpected KEY=VALUE.\n"),
        (["tags", "-set", "x"], "Error: Invalid tag: 'x'\nExpected KEY=VALUE.\n"),
        (
            ["members", "-format", "xml"],
            'Encoding error: Invalid output format "xml"\nExpected text or json.\n',
        ),
        (
            ["info", "-format", "xml"],
            'Encoding error: Invalid output format "xml"\nExpected text or json.\n',
        ),
        (["help", "membres"], "Unknown command: membres\nDid you mean members?\n"),
    ],
)
def test_an_invalid_value_is_reported_before_anything_is_sent(run, argv, message):
    assert run(*argv) == (1, "", message)


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["join"], "At least one address to join must be specified."),
        (["join", "-replay"], "At least one address to join must be specified."),
        (["force-leave"], "A node name must be specified to force leave."),
        (["force-leave", "a", "b"], "A node name must be specified to force leave."),
        (["tags"], "At least one -set or -delete must be specified."),
    ],
)
def test_misuse_prints_the_commands_help(run, argv, message):
    assert run(*argv) == (1, "", f"{message}\n\n{COMMANDS[argv[0]].help()}\n")


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        ([], ""),
        (["bogus"], "Unknown command: bogus\n\n"),
        (["membres"], "Unknown command: membres\nDid you mean members?\n\n"),
        (["leader"], "Unknown command: leader\nDid you mean owner?\n\n"),
        (["rollback"], "Unknown command: rollback\nDid you mean run or deploys?\n\n"),
        (["bogus", "--help"], "Unknown command: bogus\n\n"),
        (["\x1b[2J"], "Unknown command: \\x1b[2J\n\n"),
        (["-rpc-addr", "x", "membres"], "Unknown command: membres\nDid you mean members?\n\n"),
        (["-rpc-addr", "x"], ""),
        (["-rpc-addr"], ""),
    ],
)
def test_without_a_known_command_the_usage_is_printed_and_the_status_is_127(run, argv, message):
    assert run(*argv) == (127, "", f"{message}{general_usage()}\n")


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (
            ["members", "-nam", "x"],
            "flag provided but not defined: -nam\n"
            "Did you mean -name? See: serfctl members --help\n",
        ),
        (["members", "-name"], "flag needs an argument: -name\nSee: serfctl members --help\n"),
        (
            ["query", "-timeout=5", "load"],
            'invalid value "5" for flag -timeout: parse error\n'
            "Expected a duration like 500ms, 10s or 1m30s. See: serfctl query --help\n",
        ),
        (
            ["query", "-relay-factor=x", "load"],
            'invalid value "x" for flag -relay-factor: parse error\n'
            "Expected a whole number. See: serfctl query --help\n",
        ),
        (
            ["-prune", "members"],
            "flag provided but not defined: -prune\nSee: serfctl members --help\n",
        ),
        (["-nam", "members"], "Invalid flags before the subcommand: -nam. See: serfctl --help\n"),
    ],
)
def test_an_invalid_option_is_reported_in_a_line_with_a_hint(run, argv, message):
    assert run(*argv) == (1, "", message)


@pytest.mark.parametrize("dashes", ["-", "--"])
@pytest.mark.usefixtures("as_serf")
def test_options_may_precede_the_command(run, dashes):
    with recorded("go-members-filtered") as agent:
        code, out, err = run(
            f"{dashes}rpc-addr", agent.address, f"{dashes}detailed", f"{dashes}name=n.*",
            "members", "-status=alive", "-tag", "role=web|db",
        )  # fmt: skip
    assert (code, err) == (0, "")
    assert "Protocol Version: 5" in out
    assert agent.received == frames("go-members-filtered", "client")


@pytest.mark.parametrize("options", [["-rpc-addr", "X"], ["-rpc-addr=X"], ["-format", "json"]])
def test_help_may_follow_options_without_a_command(run, options):
    usage = run("-h")
    assert usage[0] == 0
    assert usage[1].startswith("Usage: serfctl [--version] [--help] <command> [<args>]")
    assert run(*options, "-h") == usage


def test_an_unknown_option_before_the_command_is_named_even_after_a_known_one(run):
    code, _, err = run("-rpc-addr", "X", "-bogus", "members")
    assert (code, err) == (
        1,
        "Invalid flags before the subcommand: -bogus. See: serfctl --help\n",
    )


@pytest.mark.usefixtures("as_serf")
def test_a_link_named_serf_ignores_extra_arguments_with_a_warning(run):
    assert run("version", "n3") == (0, run("version")[1], "serfctl version: ignored: n3\n")


@pytest.mark.parametrize("line", ["tags -set a=1 b=2", "members alive", "keygen 16", "init web1"])
def test_a_stray_word_is_refused_before_anything_is_done(run, line):
    command, *_, word = line.split()
    code, out, err = run(*line.split())
    assert (code, out) == (1, "")
    assert err.startswith(f"serfctl {command} takes no argument, and has done nothing: {word}\n")


def test_an_empty_word_is_no_stray_word(run):
    assert run("version", "") == run("version")


@pytest.mark.parametrize(
    "line",
    ["event deploy -wait", "event a --rpc-addr=b", "query load -node=n1", "run job -except=n1"],
)
def test_a_commands_own_option_is_refused_after_the_name(run, line):
    code, out, err = run(*line.split())
    assert (code, out) == (1, "")
    assert err.startswith("Nothing was sent: put -")


@pytest.mark.parametrize("command", ["event", "query", "run"])
@pytest.mark.parametrize(
    ("word", "option"),
    [
        ("-ndoe=n1", "node"),
        ("-nodse=n1", "node"),
        ("-host=n1", "node"),
        ("--Hosts=n1", "node"),
        ("--memebr=n1", "node"),
        ("-tga=role=web", "tag"),
    ],
)
def test_a_misspelt_choice_of_members_is_no_payload(run, command, word, option):
    code, out, err = run(command, "restart", word)
    assert (code, out) == (1, "")
    assert err.startswith(f"Nothing was sent: put -{option} before the name.")


@pytest.mark.parametrize(
    "line",
    [
        "-- deploy -wait",
        "-- deploy -host=n1",
        "deploy -5",
        "deploy -force",
        "deploy wait",
        "deploy -host",
        "deploy host=n1",
        "deploy --mode=fast",
        "deploy --done=1",
        "deploy --hostname=a",
    ],
)
def test_any_other_payload_is_sent(run, line):
    with recorded("go-event") as agent:
        assert run("event", "-rpc-addr", agent.address, *line.split())[0] == 0
    assert agent.received.endswith(line.split()[-1].encode())


@pytest.mark.parametrize(
    ("recording", "line", "sent"),
    [
        ("go-members-filtered", "members -tag role=web|db", b"(?:web|db)"),
        ("go-query", "query -tag role=db load", b"^db$"),
    ],
)
def test_a_filter_asks_for_whole_values(run, recording, line, sent):
    with recorded(recording) as agent:
        assert run("-rpc-addr", agent.address, *line.split())[0] == 0
    assert sent in agent.received


# Help, version, keygen.


@pytest.mark.parametrize("argv", [["version"], ["--version"], ["-v"], ["join", "-version", "x"]])
def test_the_version_includes_the_protocol_versions(run, argv):
    message = f"{__version__}\nAgent Protocol: 5 (Understands back to: 2)\n"
    assert run(*argv) == (0, message, "")


@pytest.mark.parametrize("option", ["-v", "-version", "--version"])
def test_only_serfs_commands_print_the_version_instead_of_running(run, option):
    specified = re.search(r"\| commands \| ([a-z -]+)", CLI_SPEC.read_text(encoding="utf-8"))
    assert specified
    for name in COMMANDS:
        code, out, err = run(name, option)
        if name in specified[1].split():
            assert (code, out, err) == run("version")
        else:
            assert (code, out) == (1, ""), name
            assert err.startswith("flag provided but not defined: -v")


@pytest.mark.parametrize("line", ["run deploy --version 1.2", "run deploy -v", "-v run deploy"])
def test_a_job_with_a_version_option_is_refused(run, line, monkeypatch, tmp_path):
    monkeypatch.setenv("SERF_RPC_ADDR", f"unix:{tmp_path}/none")
    code, out, err = run(*line.split())
    assert (code, out) == (1, "")
    assert "-v" in err.splitlines()[0]


def test_a_help_option_after_two_dashes_is_an_argument(run):
    with RecordedAgent(HELLO + reply(2, "", {"Members": [{"Name": "-h"}]}) + reply(3)) as agent:
        found = run("force-leave", "-rpc-addr", agent.address, "--", "-h")
    assert found == (0, "", "")
    assert b"\xa4Node\xa2-h" in agent.received


@pytest.mark.parametrize("command", ["event", "query"])
@pytest.mark.usefixtures("as_serf")
def test_by_a_link_named_serf_a_payload_may_look_like_an_option(run, command):
    with recorded(f"go-{command}") as agent:
        assert run(command, "-rpc-addr", agent.address, "deploy", "-rpc-addr")[0] == 0
    assert b"\xa7Payload\xc4\x09-rpc-addr" in agent.received
    assert "Options come before NAME" in run(command, "-help")[1]


# The process.


def test_a_closed_pipe_ends_it_quietly():
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "wb") as closed, started("version", stdout=closed) as child:
        assert child.communicate()[1] == ""
    assert child.returncode == 141


def test_a_full_disk_is_reported():
    with open("/dev/full", "wb") as full, started("version", stdout=full) as child:
        assert child.communicate()[1] == ("serfctl: cannot write output: No space left on device\n")
    assert child.returncode == 1


def test_output_is_utf_8_in_every_locale():
    answer = reply(2, "", {"Members": [member_map("ü\udcff")]})
    with RecordedAgent(HELLO + answer) as agent:
        done = subprocess.run(
            [*SERFCTL, "members", "-rpc-addr", agent.address],
            env={**os.environ, "LC_ALL": "C", "PYTHONIOENCODING": "ascii"},
            capture_output=True,
            check=True,
        )
    assert done.stdout == "ü\\xff  10.0.0.1:1  alive\n".encode()


@pytest.mark.slow
def test_at_a_terminal_a_long_wait_is_explained_and_can_be_interrupted():
    terminal, other_end = pty.openpty()
    with RecordedAgent(HELLO) as agent:
        child = started("leave", "-rpc-addr", agent.address, stderr=other_end)
        os.close(other_end)
        with os.fdopen(terminal, "rb", buffering=0) as screen:
            message = screen.read(1000)
            child.send_signal(signal.SIGINT)
            assert child.communicate()[0] == ""
    assert message.startswith(b"Waiting for the agent to leave the cluster and stop")
    assert child.returncode == 130


def test_it_starts_without_slow_imports():
    slow = "argparse dataclasses enum json re selectors socket ssl textwrap twisted typing"
    with recorded("go-members-filtered-empty") as agent:
        code = (
            f"import sys; sys.path[:0] = {sys.path!r}; from serfd.ctl.main import main; "
            f"main(['members', '-rpc-addr', {agent.address!r}]); "
            f"print(*set({slow!r}.split()) & set(sys.modules))"
        )
        done = subprocess.run(
            [sys.executable, "-S", "-c", code], capture_output=True, text=True, check=True
        )
    assert done.stdout.endswith("n3  127.0.0.1:17003  alive\n\n")


def test_at_a_terminal_a_mistyped_command_gets_its_hint_without_the_list(run, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    said = "Unknown command: membres\nDid you mean members?\n`serfctl help` lists the commands.\n"
    assert run("membres") == (127, "", said)
