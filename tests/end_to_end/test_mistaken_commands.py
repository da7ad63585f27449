"""Each command of serfctl with a misspelt name, a target in the wrong state, or a useless filter.

A person learns what has really happened, and a script gets no notice.
"""

import os
import shlex
import sys

import pytest

from serfd.client.errors import Refused
from serfd.ctl.command_table import COMMANDS
from serfd.ctl.main import main
from tests.ctl.runs import KEY, UNKNOWN_KEY
from tests.end_to_end.processes import LOCAL, Agents, all_see

# The command line on web1, its exit status, and a part of the line that a person reads. web2 is
# alive, and old has left. An empty text stands for a valid question, which gets no notice.
MISTAKES = [
    ("completion bsh", 1, "bash, zsh, fish"),
    ("deliveries scrpit", 1, "no plugin is named 'scrpit'"),
    ("deliveries -retry all", 1, "-retry ID PLUGIN"),
    ("deliveries -force", 1, "-force needs -retry or -skip"),
    ("deploys shpo", 0, "has a job with drain for such a service"),
    ("deploys -stop shop", 1, "No deploy of shop is running"),
    ("doctor wbe2", 1, "there is no member 'wbe2'"),
    ("event deploy -coalesce=false", 1, "Nothing was sent: put -coalesce before"),
    ("event deploy -nodes=web1", 1, "Nothing was sent: put -node before"),
    ("event deploy --mode=fast", 0, ""),
    ("event deploy --nodeps", 0, ""),
    ("event deploy -pluign=web", 1, "Nothing was sent: put -plugin before"),
    ("event -- deploy -nodes=web1", 0, ""),
    ("event deploy -x", 0, ""),
    ("event -node wbe2 deploy", 1, "there is no member 'wbe2'"),
    ("force-leave wbe2", 0, "did you mean web2?"),
    ("force-leave web1", 0, "Note: web1 was alive, and rejoins"),
    ("force-leave old", 0, "Note: old had already left; -prune"),
    ("force-leave {web2}", 0, "Note: pass the name of the member at that address: web2"),
    ("help stop", 1, "Did you mean leave (this member) or force-leave"),
    ("help list", 1, "Did you mean members?"),
    ("help logs", 1, "Did you mean monitor"),
    ("help membres", 1, "Did you mean members?"),
    ("history wbe2", 0, "Note: there is no member 'wbe2'; did you mean 'web2'?"),
    ("history web2 -since 1us", 0, ""),
    ("info web2", 1, "has done nothing: web2"),
    ("init -dir etc 127.0.0.2", 1, "pass -join ADDRESS -key-file FILE"),
    ("inventory -host wbe2", 0, "there is no host 'wbe2'"),
    ("join {web1}", 0, "Note: web1 has only contacted itself"),
    ("join {web1} {web2}", 0, ""),
    ("join 127.0.0.1:99999", 1, "shows the address and port to join"),
    ("keygen 16", 1, "has done nothing: 16"),
    (f"keys -remove {UNKNOWN_KEY}", 0, "Note: no member had this key"),
    (f"keys -use {UNKNOWN_KEY}", 1, "not in the keyring"),
    ("leave web2", 1, "To stop web2, run serfctl leave there"),
    ("leave {web2}", 1, "To stop web2, run serfctl leave there"),
    ("leave old", 1, "serfctl force-leave old"),
    ("leave -node web2", 1, "force-leave NAME is for"),
    ("maint -enable -service shpo", 1, "no instance 'shpo'"),
    ("maint -disable -service shpo", 1, "no instance 'shpo'"),
    ("maint -enable -node old", 1, "old is not alive"),
    ("maint -disable", 0, "Note: web1 was not in maintenance"),
    ("maint -disable -node web2", 0, "Note: web2 was not in maintenance"),
    ("maint -disable -service shop", 0, "Note: shop was not in maintenance"),
    ("members -status dead", 0, "Note: -status dead can match nothing; the statuses are alive,"),
    ("members -name web*", 0, "Note: -name takes a regular expression: try 'web.*'"),
    ("members -status fail.*|dead", 0, ""),
    ("members -status f[[:alpha:]]+", 0, ""),
    (r"members -status 'f\pL+'", 0, ""),
    ("members -name db.*", 0, ""),
    ("members -tag role=db", 0, ""),
    ("members web2", 1, "pass -name, -status or -tag"),
    ("members -failed", 1, "pass -name, -status or -tag"),
    ("monitor -log-level loud", 1, "Unknown log level"),
    ("outcome deploy -node=web2", 1, "put -node before"),
    ("outcome -timeout 1s deplyo", 3, "knows no event with this name"),
    ("owner -move bd -to web2", 1, "not configured for a resource 'bd'"),
    ("permissions -dir nowhere", 1, "No such file or directory"),
    ("plugin list", 1, "Did you mean serfctl plugins?"),
    ("plugin reload", 1, "Did you mean serfctl reload?"),
    ("plugins", 0, "Note: serfd could not load pager; serfctl status says why"),
    ("query -timeout 50ms -node wbe2 load", 0, "Note: there is no member 'wbe2'"),
    ("query -timeout 50ms -node old load", 0, "Note: old is not alive"),
    (
        "query -timeout 50ms -tag rol=web load",
        0,
        "Note: no member has acknowledged the query in time",
    ),
    ("query -timeout 50ms load -json", 1, "Nothing was sent: put -json before"),
    ("query -timeout 50ms -node web1 load", 0, ""),
    ("reachability web2", 1, "has done nothing: web2"),
    ("reload web2", 1, "has done nothing: web2"),
    ("rtt wbe2", 1, "did you mean 'web2'?"),
    ("run -timeout 3s backup", 1, "without the plugin runner never answer; -timeout is 3s"),
    ("run -except wbe2 deploy", 1, "there is no member 'wbe2'"),
    ("run backup -timeout 3s", 1, "put -timeout before the name"),
    ("services shpo", 0, "there are no instances of shpo"),
    ("status web2", 1, "-all asks every member"),
    ("tags -delete rol", 0, "Note: there is no tag 'rol'; did you mean 'role'?"),
    ("token nwe", 1, "Expected `new`"),
    ("top -rpc-adr x", 1, "Did you mean -rpc-addr?"),
    ("version web2", 1, "has done nothing: web2"),
]


# Ansible's `raw` and `script` run in a terminal without a size.
SCRIPTS = pytest.mark.parametrize("script", [{"terminals": []}, {"columns": 0}], ids=str)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    agents = Agents(tmp_path_factory.mktemp("agents"))
    drop_ins = tmp_path_factory.mktemp("drop-ins")
    (drop_ins / "pager.py").write_text("import not_installed\n")
    config = {"encrypt_key": KEY, "remote_maint": True, "services": {"shop": {"port": 80}}}
    try:
        members = agents.cluster(
            dict.fromkeys(("web1", "web2", "old"), "serfd"),
            LOCAL,
            configs={"serfd": config},
            options_of={"web1": [f"-drop-in-dir={drop_ins}", "-tag=role=web"]},
        )
        with members.pop("old").client() as client:
            client.leave()
        all_see(members.values(), old="left")
        yield members
    finally:
        agents.end()


@pytest.fixture
def typed(cluster, capsys, monkeypatch, tmp_path):
    """A function that runs a command line, and returns its exit status, stdout and stderr."""
    monkeypatch.chdir(tmp_path)

    def typed(line, on=cluster["web1"], terminals=("stdout", "stderr"), columns=80):
        monkeypatch.setattr(os, "get_terminal_size", lambda *_: os.terminal_size((columns, 0)))
        monkeypatch.setenv("SERF_RPC_ADDR", on.rpc_addr)
        for name in ("stdout", "stderr"):
            monkeypatch.setattr(getattr(sys, name), "isatty", lambda name=name: name in terminals)
        addresses = {name: f"127.0.0.1:{each.port}" for name, each in cluster.items()}
        return main(shlex.split(line.format(**addresses))), *capsys.readouterr()

    return typed


def test_the_table_has_every_command():
    assert {line.split()[0] for line, _, _ in MISTAKES} == set(COMMANDS)


@pytest.mark.parametrize(("line", "status", "text"), MISTAKES, ids=[it[0] for it in MISTAKES])
def test_a_person_learns_what_has_happened(typed, line, status, text):
    code, out, err = typed(line)
    assert text in out + err
    assert (code, "Note:" in err) == (status, text.startswith("Note:"))


@pytest.mark.parametrize("line", [line for line, _, text in MISTAKES if text.startswith("Note:")])
def test_a_script_gets_no_notice(typed, line):
    for terminals in ([], ["stdout"], ["stderr"]):
        code, out, err = typed(line, terminals=terminals)
        assert (code, "Note:" in out + err) == (0, False)
    code, out, err = typed(f"-json {line}")
    assert (code, out[0], "Note:" in err) == (0, "{", False)


@pytest.mark.parametrize("line", [it for it, _, _ in MISTAKES if it.startswith(("leave", "init"))])
def test_a_script_is_refused_too(typed, cluster, tmp_path, line):
    code, out, err = typed(line, terminals=[])
    assert (code, out, "ignored" in err) == (1, "", False)
    assert cluster["web1"].statuses()["web1"] == "alive"
    assert not any(tmp_path.iterdir())


@SCRIPTS
def test_leave_ignores_another_word_only_in_a_script_for_serf(typed, agents, monkeypatch, script):
    solo = agents.start("serfd", "solo", LOCAL)
    assert typed("leave now", on=solo, **script)[0] == 1
    monkeypatch.setattr(sys, "argv", ["serf"])
    assert typed("leave now", on=solo)[0] == 1
    code, _, err = typed("leave now", on=solo, **script)
    assert (code, err.partition("Waiting for")[0]) == (0, "serfctl leave: ignored: now\n")


@pytest.mark.parametrize("word", ["a", "a.x.b", "a.x.b.example"])
def test_leave_refuses_a_name_that_fits_another_member_too(typed, agents, word):
    first = agents.cluster({"a.x": "serfd", "a.x.b": "serfd"}, LOCAL)["a.x"]
    code, _, err = typed(f"leave {word}", on=first)
    assert (code, "nothing was done" in err) == (1, True)


def test_an_agent_leaves_when_given_its_own_name_and_address(typed, agents):
    first = agents.cluster({"a.x": "serfd", "b.x": "serfd"}, LOCAL)["a.x"]
    assert [typed(f"leave {other}", on=first)[0] for other in ("b", "a.y", "a.xy")] == [1] * 3
    found = typed(f"leave a a.x a.x.example localhost 127.0.0.1 127.0.0.1:{first.port}", on=first)
    assert found[:2] == (0, "Graceful leave complete\n")


def test_a_join_of_a_namesake_names_both_causes(typed, agents):
    twin = agents.start("serfd", "twin")
    clone = agents.start("serfd", "clone", "-node=twin")
    code, _, err = typed(f"join 127.0.0.1:{clone.port}", on=twin)
    assert (code, "change its node_name" in err, "leads to this agent" in err) == (0, True, True)


@pytest.mark.parametrize(
    ("change", "mistake", "text", "undo"),
    [
        ("maint -enable", "maint -disable -service shop", "without -service", "maint -disable"),
        (
            "maint -enable -service shop",
            "maint -disable",
            "that of shop",
            "maint -disable -service shop",
        ),
        ("tags -set zone=a", "tags -delete zone=a", "did you mean 'zone'?", "tags -delete zone"),
        (
            f"keys -install {UNKNOWN_KEY}",
            f"keys -remove A{UNKNOWN_KEY[1:]}",
            "nothing was removed",
            f"keys -remove {UNKNOWN_KEY}",
        ),
    ],
)
def test_only_the_wrong_way_to_undo_a_change_gets_a_notice(typed, change, mistake, text, undo):
    assert typed(change)[0] == 0
    assert text in typed(mistake)[2]
    code, _, err = typed(undo)
    assert (code, "Note:" in err) == (0, False)


@SCRIPTS
def test_status_names_an_error_once_and_wraps_it_only_for_a_person(typed, script):
    screen = typed("status")[1]
    assert screen.count("ModuleNotFoundError") == 1
    # A command or a single word, such as a long temporary path, stays whole.
    prose = [it for it in screen.splitlines() if " install " not in it]
    assert [it for it in prose if len(it) > 80 and len(it.split()) > 1] == []
    rows = typed("status", **script)[1].splitlines()
    assert [it.split()[0] for it in rows if "ModuleNotFoundError" in it] == ["State:", "Error:"]


def test_a_join_without_the_right_is_not_blamed_on_the_address(typed, monkeypatch):
    def deny(*_, **__):  # a real agent denies nothing to the user that it runs as
        raise Refused("Permission denied: the user bin lacks the right 'admin', which 'join' needs")

    monkeypatch.setattr("serfd.client.connection.Connection.join", deny)
    code, _, err = typed("join {web2}")
    assert (code, "lacks the right" in err, "Tip:" in err) == (1, True, False)
