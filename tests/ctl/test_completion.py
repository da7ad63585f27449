"""Completion of command lines from the table of commands."""

import os
import subprocess

import pytest

from serfd.ctl import main as ctl
from serfd.ctl.command_table import COMMANDS
from serfd.ctl.completion import SCRIPTS
from tests.programs import require

SHELLS = {shell: script(COMMANDS.values()) for shell, script in SCRIPTS.items()}
ACTIONS = ["new", "try", "install", "remove", "rebuild"]


MEMBERS = """\
web1    10.0.0.1:7946  alive   role=web
web2    10.0.0.2:7946  failed
$(date)  10.0.0.3:7946  alive
`date`  10.0.0.3:7946  alive
db-1.x  [::1]:7946     alive
"""


@pytest.fixture
def beside(tmp_path, monkeypatch):
    """A serfctl that only lists these members, first in PATH."""
    program = tmp_path / "bin" / "serfctl"
    program.parent.mkdir()
    (tmp_path / "members").write_text(MEMBERS)
    program.write_text(f'#!/bin/sh\n[ "$1" = members ] && cat {tmp_path}/members\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")


@pytest.fixture
def completed(tmp_path, beside):
    """Return what bash offers for a command line whose last word is incomplete."""
    script = tmp_path / "serfctl.bash"
    script.write_text(SHELLS["bash"])

    def completed(*words):
        code = (
            f"source {script}\n"
            'compopt() { echo "$@"; }\n'  # the real one works only while bash completes a line
            'COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))\n'
            '_serfctl\nprintf "%s\\n" "${COMPREPLY[@]}"'
        )
        argv = ["bash", "--norc", "-uec", code, "bash", "serfctl", *words]
        done = subprocess.run(argv, capture_output=True, text=True, check=True)
        assert done.stderr == ""
        return done.stdout.split()

    return completed


@pytest.mark.parametrize(
    ("words", "offered"),
    [
        ([""], list(COMMANDS)),
        (["m"], ["maint", "members", "monitor"]),
        (["members", "-na"], ["-name"]),
        (["members", "--na"], ["--name"]),
        (["members", "-format", ""], ["text", "json"]),
        (["members", "--format", "j"], ["json"]),
        (["members", "-format", "="], ["text", "json"]),
        (["members", "-format", "=", "j"], ["json"]),
        (["members", "-name", ""], []),
        (["members", "-detailed", "-st"], ["-status"]),
        (["monitor", "-log-level", "de"], ["debug"]),
        (["help", "rt"], ["rtt"]),
        (["completion", ""], ["bash", "zsh", "fish"]),
        (["keygen", ""], ["-format"]),
        (
            ["plugin", ""],
            ["-dir", "-set", "-config", "-tag", "-event", "-query", "-advance", *ACTIONS],
        ),
        (["token", "n"], ["new"]),
        (["plugin", "try", "he"], ["-o", "default"]),
        (["init", "-key-file", ""], ["-o", "default"]),
        (["nonsense", ""], []),
        (["force-leave", ""], ["web1", "web2", "db-1.x"]),
        (["force-leave", "-pr"], ["-prune"]),
        (["rtt", "web1", "d"], ["db-1.x"]),
        (["query", "-node", "w"], ["web1", "web2"]),
        (["query", "--node", "=", "w"], ["web1", "web2"]),
        (["query", "load", ""], [f"-{option.name}" for option in COMMANDS["query"].options]),
    ],
)
def test_bash_offers_commands_options_and_values(completed, words, offered):
    assert completed(*words) == offered


def test_bash_offers_every_option(completed):
    for name, command in COMMANDS.items():
        assert completed(name, "-") == [f"-{option.name}" for option in command.options]


@pytest.mark.parametrize("shell", SHELLS)
def test_a_shell_accepts_its_script(shell, tmp_path):
    script = tmp_path / "script"
    script.write_text(SHELLS[shell])
    argv = [require(shell), "-n", script]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("line", ["force-leave ", "rtt web1 ", "query -node "])
def test_fish_offers_members(line, tmp_path, beside):
    (tmp_path / "script").write_text(SHELLS["fish"])
    code = f"source {tmp_path}/script; complete -C 'serfctl {line}'"
    argv = [require("fish"), "--no-config", "-c", code]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    found = {each.split("\t")[0] for each in done.stdout.splitlines()}
    assert {each for each in found if each[:1] != "-"} == {"web1", "web2", "db-1.x"}


@pytest.mark.parametrize("line", ["plugin try", "init -key-file"])
def test_fish_offers_files(line, tmp_path):
    (tmp_path / "script").write_text(SHELLS["fish"])
    argv = [require("fish"), "--no-config", "-c", f"source script; complete -C 'serfctl {line} sc'"]
    assert subprocess.check_output(argv, text=True, cwd=tmp_path).split()[0] == "script"


def test_zsh_offers_members(tmp_path, beside):
    (tmp_path / "script").write_text(SHELLS["zsh"])
    code = (
        'compadd() { print -rl -- "$@" }; compdef() {}\n'
        f"source {tmp_path}/script; _serfctl_members"
    )
    argv = [require("zsh"), "-fc", code]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["--", "web1", "web2", "db-1.x"]
    for spec in ("'*-node[only this member answers]:member:_serfctl_members'",
                 "'*:argument:_serfctl_members'"):  # fmt: skip
        assert spec in SHELLS["zsh"]


def test_fish_shows_descriptions_as_the_help_does(tmp_path):
    (tmp_path / "script").write_text(SHELLS["fish"])
    code = f"source {tmp_path}/script; complete -C 'serfctl info -'"
    argv = [require("fish"), "--no-config", "-c", code]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    found = dict(line.split("\t") for line in done.stdout.splitlines())
    assert found == {f"-{option.name}": option.help for option in COMMANDS["info"].options}


def test_descriptions_for_zsh_keep_apostrophes_and_colons(tmp_path):
    (tmp_path / "script").write_text(SHELLS["zsh"])
    code = (
        '_arguments() { print -rl -- "$@" }; compdef() {}\n'
        f"source {tmp_path}/script; words=(serfctl info ''); CURRENT=3; _serfctl"
    )
    argv = [require("zsh"), "-fc", code]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[1:3] == [
        r"-rpc-addr[where the daemon listens, or unix\:PATH]:host\:port:",
        "-rpc-auth[the daemon's rpc_auth]:token:",
    ]


@pytest.mark.parametrize("shell", SHELLS)
def test_a_script_contains_every_command_and_option(shell):
    for name, command in COMMANDS.items():
        assert name in SHELLS[shell]
        for option in command.options:
            dash = "-o " if shell == "fish" else "-"
            assert f"{dash}{option.name}" in SHELLS[shell]


def test_the_script_of_the_named_shell_is_printed(capsys):
    assert ctl.main(["completion", "zsh"]) == 0
    assert capsys.readouterr().out == SHELLS["zsh"]
