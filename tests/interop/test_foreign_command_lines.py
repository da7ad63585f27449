"""`serf` drives serfd, `serfctl` drives Serf; both print the same about the same agent."""

import base64
import json
import re
import signal
import subprocess
import time
from collections.abc import Sequence
from typing import NamedTuple

import pytest

from tests.end_to_end.processes import (
    SERFCTL,
    AgentProcess,
    Agents,
    Kind,
    all_see,
    free_port,
    run,
    until,
    until_is,
)

pytestmark = pytest.mark.interop

TOOLS = {"serf": "serf", "serfctl": SERFCTL}
OTHER_TOOL = {"serf": "serfctl", "serfd": "serf"}


class Answer(NamedTuple):
    """What a command returned and printed."""

    code: int
    output: str


def ask(tool: str, agent: AgentProcess, *words: str) -> Answer:
    """Run one command against an agent. `serf` prints errors on stdout, `serfctl` on stderr."""
    command, *rest = words
    done = run(TOOLS[tool], command, f"-rpc-addr={agent.rpc_addr}", *rest)
    return Answer(done.returncode, done.stdout + done.stderr)


def normalized(output: str) -> list[str]:
    """Return the lines in a fixed order, with tags in order and without measured times."""
    output = re.sub(r"\d+\.\d+ (ms|sec)", r"… \1", output)
    return sorted(
        re.sub(r"\S+=\S+", lambda tags: ",".join(sorted(tags[0].split(","))), line.rstrip())
        for line in output.splitlines()
    )


@pytest.fixture(scope="module")
def trio(tmp_path_factory):
    """One agent of each kind, and a failed one; no test may change anything here."""
    agents = Agents(tmp_path_factory.mktemp("trio"))
    kinds: dict[str, Kind] = {"n-real": "serf", "n-ours": "serfd", "gone": "serfd"}
    answering = "-event-handler=query:load=echo hi"
    options_of = {
        "n-real": ["-tag=role=web", "-tag=dc=east", answering],
        "n-ours": ["-tag=role=db", answering],
    }
    try:
        three = agents.cluster(kinds, options_of=options_of)
        three["gone"].kill()
        all_see([three["n-real"], three["n-ours"]], gone="failed")
        yield {"serf": three["n-real"], "serfd": three["n-ours"]}
    finally:
        agents.end()


BOTH_KINDS = pytest.mark.parametrize("kind", ["serf", "serfd"])


@BOTH_KINDS
@pytest.mark.parametrize(
    "words",
    [
        ["members"],
        ["members", "-detailed"],
        ["members", "-status=alive"],
        ["members", "-status", "failed"],
        ["members", "-status=left"],
        ["members", "-status=alive|failed", "-name=gone"],
        ["members", "-tag=role=web"],
        ["members", "-tag=role=w.b", "-tag", "dc=east"],
        ["members", "-tag=role="],
        ["members", "-name=n-.*"],
        ["members", "-name=nobody"],
        ["members", "-detailed", "-role=d."],
        ["members", "-name=("],
        ["members", "-tag=nonsense"],
        ["tags"],
        ["join"],
        ["monitor", "-log-level=LOUD"],
        ["event", "deploy", "v1"],
        ["event", "-coalesce=false", "deploy"],
        ["event"],
        ["event", "a", "b", "c"],
        ["event", "deploy", "-x"],
        ["event", "-coalesce=false", "deploy", "-coalesce"],
        ["event", "deploy", "--", "-x"],
        ["event", "--", "-a", "-b"],
        ["query", "-timeout=3s", "load", "-timeout=1s"],
        ["query", "-timeout=3s", "load", "-no-ack"],
        ["query", "-timeout=3s", "load", "-timeout", "1s"],
        ["event", "big", "x" * 600],
        ["query", "-timeout=3s", "load"],
        ["query", "-no-ack", "-timeout=3s", "load", "payload"],
        ["query", "-node=n-real", "-node", "nobody", "-relay-factor=2", "-timeout=3s", "load"],
        ["query", "-tag=role=d.", "-timeout", "3s", "load"],
        ["query", "-tag=role=(", "-timeout=300ms", "load"],
        ["query", "-timeout=2s", "nobody-answers"],
        ["query"],
        ["query", "a", "b", "c"],
        ["query", "-format=xml", "load"],
        ["query", "-relay-factor=256", "load"],
        ["query", "-relay-factor=x", "load"],
        ["query", "-timeout=5", "load"],
        ["query", "-tag=nonsense", "load"],
        ["query", "_serf_conflict"],
        ["query", "big", "x" * 1100],
        ["reachability", "-verbose"],
        ["rtt", "n-real"],
        ["rtt", "n-real", "n-ours"],
        ["rtt", "nobody"],
        ["rtt", "n-real", "nobody"],
        ["rtt"],
        ["rtt", "a", "b", "c"],
        ["keys"],
        ["keys", "-list"],
        ["keys", "-list", "-use=x"],
        ["keys", "-install", "xx"],
        ["keys", "-install", "AAAA"],
    ],
    ids=lambda words: " ".join(words)[:40],
)
def test_both_tools_print_the_same_about_an_agent(trio, kind, words, tmp_path, monkeypatch):
    if words[0] in ("event", "query"):  # only a link named `serf` has Serf's defaults for these
        link = tmp_path / "serf"
        link.symlink_to(SERFCTL)
        monkeypatch.setitem(TOOLS, "serfctl", str(link))
    real, ours = (ask(tool, trio[kind], *words) for tool in ("serf", "serfctl"))
    assert ours.code == real.code
    if real.code == 0:
        assert normalized(ours.output) == normalized(real.output)
    elif "-name=(" in words:
        assert ours.output.startswith(real.output.rstrip())
    else:
        # Help and advice are worded freely, but the lines before them are the same.
        theirs = real.output.partition("Usage:")[0].splitlines()
        assert set(filter(None, theirs)) <= set(ours.output.splitlines())


@BOTH_KINDS
def test_force_leave_of_an_unknown_member_succeeds_with_both_tools_and_serfctl_reports_it(
    trio, kind
):
    real, ours = (
        ask(tool, trio[kind], "force-leave", "never-heard-of") for tool in ("serf", "serfctl")
    )
    assert real == Answer(0, "")
    assert ours == Answer(0, "serfctl force-leave: no member has the name never-heard-of\n")


@BOTH_KINDS
@pytest.mark.parametrize(
    "words", [["members"], ["members", "-status=left"], ["info"]], ids=" ".join
)
def test_both_tools_print_the_same_json_about_an_agent(trio, kind, words):
    real, ours = (
        json.loads(ask(tool, trio[kind], *words, "-format=json").output)
        for tool in ("serf", "serfctl")
    )
    if words[0] == "info":
        assert {section: set(found) for section, found in ours.items()} == {
            section: set(found) for section, found in real.items()
        }
        for name in ("members", "failed", "left", "encrypted"):
            assert ours["serf"][name] == real["serf"][name]
        assert ours["agent"] == real["agent"]
        assert ours["tags"] == real["tags"]
    else:
        for answer in (real, ours):
            answer["members"] = sorted(answer["members"] or [], key=lambda member: member["name"])
        assert ours == real


@BOTH_KINDS
def test_both_tools_print_the_same_json_for_a_query(trio, kind):
    query = "query", f"-rpc-addr={trio[kind].rpc_addr}", "-format=json", "-timeout=3s", "load"
    by_serf, by_serfctl = run(TOOLS["serf"], *query), run(TOOLS["serfctl"], *query)
    assert by_serfctl.stderr == "No answer (down): gone\n"
    real, ours = json.loads(by_serf.stdout), json.loads(by_serfctl.stdout)
    assert sorted(real.pop("Acks")) == sorted(ours.pop("Acks")) == ["n-ours", "n-real"]
    assert real == ours == {"Responses": {"n-ours": "hi\n", "n-real": "hi\n"}}


@BOTH_KINDS
def test_serfctl_shows_the_status_of_either_kind_of_agent(trio, kind):
    answer = ask("serfctl", trio[kind], "status", "-format=json")
    assert answer.code == 0
    status = json.loads(answer.output)
    assert status["node"] == trio[kind].name
    assert status["addr"] == trio[kind].bind
    assert status["members"] == {"alive": 2, "leaving": 0, "left": 0, "failed": 1}
    assert [member["name"] for member in status["failed"]] == ["gone"]
    assert "State:         healthy\n" in ask("serfctl", trio[kind], "status").output


@BOTH_KINDS
@pytest.mark.parametrize("tool", TOOLS)
def test_either_tool_changes_keys_on_all_members(agents, tmp_path, tool, kind):
    stores_keys = {"serfd": {"state_dir": str(tmp_path / "state")}}
    old, new = (base64.b64encode(bytes([n]) * 32).decode() for n in (1, 2))
    agents.cluster({"n-real": "serf", "n-ours": "serfd"}, f"-encrypt={old}", configs=stores_keys)
    agent = next(agent for agent in agents.all if agent.kind == kind)

    def printed(*words: str) -> list[str]:
        answer = ask(tool, agent, "keys", *words)
        assert answer.code == 0, answer.output
        return answer.output.splitlines()

    listing = ["==> Asking all members for installed keys..."]
    listing += ["==> Keys gathered, listing cluster keys...", ""]
    assert printed("-list") == [*listing, f"{old}  [2/2]"]
    assert printed("-install", new) == [
        "==> Installing key on all members...", "==> Successfully installed key!",
    ]  # fmt: skip
    assert sorted(printed("-list")) == sorted([*listing, f"{old}  [2/2]", f"{new}  [2/2]"])
    refused = ask(tool, agent, "keys", "-remove", old)
    assert refused.code == 1
    assert normalized(refused.output) == normalized(
        "==> Removing key on all members...\n"
        "failed:  n-ours  Removing the primary key is not allowed\n"
        "failed:  n-real  Removing the primary key is not allowed\n\n"
        "Error removing key: 2/2 nodes reported failure"
    )
    assert printed("-use", new) == [
        "==> Changing primary key on all members...", "==> Successfully changed primary key!",
    ]  # fmt: skip
    assert printed("-remove", old) == [
        "==> Removing key on all members...", "==> Successfully removed key!",
    ]  # fmt: skip
    assert printed("-list") == [*listing, f"{new}  [2/2]"]


@BOTH_KINDS
def test_serfctl_watches_the_members_of_either_kind_of_agent(agents, tmp_path, kind):
    agent, friend = agents.start(kind, "agent"), agents.start("serfd", "friend")
    output = tmp_path / "watch"
    with output.open("wb") as sink:
        watch = subprocess.Popen(
            [SERFCTL, "members", "-watch", f"-rpc-addr={agent.rpc_addr}"], stdout=sink, stderr=sink
        )
    try:

        def seen(what: str, name: str) -> bool:
            lines = [line.split()[2:] for line in output.read_text().splitlines()]
            return any(line[:2] == [what, name] for line in lines)

        def seen_a_change() -> bool:
            with agent.client() as client:
                client.tags({"changed": str(time.monotonic())})
            return seen("update", "agent")

        # The stream opens some time after the start.
        until("an update", seen_a_change)
        friend.join(agent)
        until("the join", lambda: seen("join", "friend"))
        friend.kill()
        until("the failure", lambda: seen("failed", "friend"))
        watch.send_signal(signal.SIGINT)
        assert watch.wait(60) == 0
        assert f"friend  {friend.bind}\n" in output.read_text()
        assert agent.is_running
    finally:
        watch.kill()
        watch.wait()


@BOTH_KINDS
def test_both_tools_print_info_with_the_same_sections_and_keys(trio, kind):
    def keys(output: str) -> list[str]:
        return [line.partition(" = ")[0] for line in output.splitlines()]

    real, ours = (ask(tool, trio[kind], "info") for tool in ("serf", "serfctl"))
    assert keys(ours.output) == keys(real.output)
    assert "\tmembers" in keys(ours.output)


@BOTH_KINDS
def test_both_tools_report_a_join_without_an_answer_in_the_same_words(trio, kind):
    nobody = f"127.0.0.1:{free_port()}"
    real, ours = (ask(tool, trio[kind], "join", nobody) for tool in ("serf", "serfctl"))
    assert real.code == ours.code == 1
    assert ours.output.rstrip() == real.output.rstrip()
    assert "connection refused" in ours.output


def test_both_tools_print_the_same_protocol_version():
    real, ours = (run(tool, "version").stdout.splitlines()[1] for tool in TOOLS.values())
    assert ours == real


@BOTH_KINDS
def test_the_other_kinds_tool_manages_a_cluster(agents, kind):
    tool = OTHER_TOOL[kind]
    agent, friend = agents.start(kind, "agent"), agents.start("serfd", "friend")
    third = agents.start("serfd", "third")

    def works(*words: str) -> str:
        answer = ask(tool, agent, *words)
        assert answer.code == 0, answer.output
        return answer.output

    joined = works("join", friend.bind, third.bind)
    assert joined == "Successfully joined cluster by contacting 2 nodes.\n"
    updated = works("tags", "-set", "role=web", "-set=dc=east")
    assert updated == "Successfully updated agent tags\n"
    tags = {"role": "web", "dc": "east"}
    until_is("tags", lambda: friend.tags_of("agent"), tags)
    works("tags", "-delete=role", "-set=dc=west")
    until_is("tags", lambda: friend.tags_of("agent"), {"dc": "west"})
    third.kill()
    until_is("third as agent sees it", lambda: agent.statuses()["third"], "failed")
    assert works("force-leave", "third") == ""
    until_is("third as friend sees it", lambda: friend.statuses()["third"], "left")
    assert works("force-leave", "-prune", "third") == ""
    until_is("members of friend", friend.statuses, {"agent": "alive", "friend": "alive"})
    assert works("leave") == "Graceful leave complete\n"
    assert agent.exit_code() == 0
    until_is("agent as friend sees it", lambda: friend.statuses()["agent"], "left")


@BOTH_KINDS
def test_the_other_kinds_tool_monitors_an_agent(agents, tmp_path, kind):
    agent = agents.start(kind, "agent")
    output = tmp_path / "monitor"
    argv: Sequence[str] = [
        TOOLS[OTHER_TOOL[kind]], "monitor", f"-rpc-addr={agent.rpc_addr}", "-log-level=DEBUG",
    ]  # fmt: skip
    with output.open("wb") as sink:
        monitor = subprocess.Popen(argv, stdout=sink, stderr=sink)
    try:
        # The log so far comes first, so now the streams are open.
        until("the log so far", lambda: "[INFO] agent: Serf agent starting" in output.read_text())
        with agent.client() as client:
            client.tags({"role": "monitored"})

        def shows_update() -> bool:
            shown = output.read_text()
            return (
                "[INFO] serf: EventMemberUpdate: agent" in shown
                and 'Event: "member-update"' in shown
                and "monitored" in shown
            )

        until("stream and monitor show the update", shows_update)
        monitor.send_signal(signal.SIGINT)
        assert monitor.wait(60) == 0
        assert agent.is_running
    finally:
        monitor.kill()
        monitor.wait()


@BOTH_KINDS
def test_the_other_kinds_monitor_reports_that_the_agent_is_gone(agents, tmp_path, kind):
    agent = agents.start(kind, "agent")
    output = tmp_path / "monitor"
    with output.open("wb") as sink:
        monitor = subprocess.Popen(
            [TOOLS[OTHER_TOOL[kind]], "monitor", f"-rpc-addr={agent.rpc_addr}"],
            stdout=sink, stderr=sink,
        )  # fmt: skip
    try:
        until("the log so far", lambda: "Serf agent starting" in output.read_text())
        agent.kill()
        assert monitor.wait(60) == 1
        assert "Remote side ended the monitor! This usually means that the" in output.read_text()
    finally:
        monitor.kill()
        monitor.wait()
