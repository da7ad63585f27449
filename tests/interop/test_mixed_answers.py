"""Scripts get the same input for events and queries from serfd as from Serf, and answer alike."""

import base64
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.end_to_end.processes import AgentProcess, Agents, Records, all_see_exactly, until_is

pytestmark = pytest.mark.interop

NOTE = """\
#!/bin/sh
# Writes everything a script receives, one line for each run.
printf '%s %s\\n' "$(env | grep '^SERF_' | sort | base64 -w0)" "$(base64 -w0)" >> "$1"
"""
SCRIPTS = (
    ("cat", "cat"),
    ("environment", "env | grep ^SERF_ | grep -v SELF_NAME | sort"),
    ("no-newline", "printf load"),
    ("lines", "echo 1; echo; echo 2"),
    ("both-outputs", "echo out; echo err >&2; echo out"),
    ("only-errors", "echo err >&2"),
    ("bytes", r"printf '\377\000\001\n'"),
    ("long", "head -c 900 /dev/zero | tr '\\0' x"),
    ("too-long", "head -c 5000 /dev/zero | tr '\\0' x"),
    ("very-long", "head -c 9000 /dev/zero | tr '\\0' x"),
    ("nothing", "true"),
    ("fails", "echo load; exit 3"),
    ("is-killed", "echo load; kill -9 $$"),
    ("no-program", "/no/such/program"),
    ("twice", "echo first"),
    ("twice", "sleep 0.3; echo second"),
    ("a:b", "echo colon"),
)
"""Queries and the scripts that answer them."""
PAYLOADS = (b"", b"v 1.2", b"line\n", b"two\n\n", b"\xff\0")


PLUGIN = """\
from serfd.hooks import hookimpl

class Plugin:
    def __init__(self, agent):
        self.agent = agent
        self.heard = []

    @hookimpl
    async def user_event(self, event):
        self.heard.append(event.name)
        if len(self.heard) == 2:
            await self.agent.user_event("heard both", b"x", coalesce=False)

    @hookimpl
    def query(self, query):
        match query.name:
            case "heard": return ",".join(sorted(self.heard))
            case "echo": return query.source.encode() + b" \\xff" + query.payload
            case "long": return "x" * 1025
"""


class Run(NamedTuple):
    """The variables and the input of one run of the script."""

    env: Mapping[str, str]
    stdin: bytes


def runs(path: Path) -> list[Run]:
    found: list[Run] = []
    for line in path.read_text().splitlines() if path.exists() else ():
        variables, stdin = map(base64.b64decode, line.split(" "))
        env = dict(v.partition("=")[::2] for v in variables.decode().splitlines())
        found.append(Run(env, stdin))
    return found


def count_runs(path: Path) -> int:
    return len(runs(path))


@pytest.fixture
def pair(agents: Agents, tmp_path: Path) -> dict[str, AgentProcess]:
    """A Serf and a serfd agent in one cluster, with the same scripts."""
    path = tmp_path / "note"
    path.write_text(NOTE)
    path.chmod(0o755)
    handlers = [f"-event-handler=query:{name}={script}" for name, script in SCRIPTS]
    both: dict[str, AgentProcess] = {}
    for kind in ("serf", "serfd"):
        note = f"-event-handler=user,query:note={path} {tmp_path / kind}.runs"
        both[kind] = agents.start(kind, kind, *handlers, note, "-tag=role=watch")
    both["serfd"].join(both["serf"])
    all_see_exactly(both.values(), dict.fromkeys(both, "alive"))
    return both


def raw(payload: str | bytes | None) -> bytes:
    """Return a payload as the bytes that were sent."""
    return (
        payload.encode("utf-8", "surrogateescape") if isinstance(payload, str) else payload or b""
    )


def ask(asker: AgentProcess, *queries: tuple[str, bytes]) -> list[dict[str, bytes]]:
    """Send all queries at the same time; return the answers to each by node.

    With Serf, each query lasts for its whole timeout.
    """
    with asker.client() as client:
        answers: dict[int, dict[str, bytes]] = {}
        for name, payload in queries:
            query = {"Name": name, "Payload": payload, "Timeout": 4_000_000_000}
            answers[client.start("query", query)] = {}
        running = set(answers)
        for seq, record in client.records():
            # Serf may send an empty response when a query ends.
            if record["Type"] == "response" and record["From"]:
                answers[seq][record["From"]] = raw(record["Payload"])
            elif record["Type"] == "done":
                running.remove(seq)
                if not running:
                    break
    return list(answers.values())


def test_scripts_get_the_same_environment_and_input(pair, tmp_path):
    with pair["serf"].client() as client:
        for payload in PAYLOADS:
            client.call("event", {"Name": "deploy 1", "Payload": payload, "Coalesce": False})
    ask(pair["serf"], *(("note", payload) for payload in PAYLOADS))
    files = {name: tmp_path / f"{name}.runs" for name in pair}
    for name, path in files.items():
        until_is(f"runs under {name}", partial(count_runs, path), 2 * len(PAYLOADS))
    seen = {
        name: sorted((sorted(run.env.items()), run.stdin) for run in runs(path))
        for name, path in files.items()
    }
    # The runs differ only in the names of the nodes.
    ours = [([(k, v.replace("serfd", "serf")) for k, v in env], i) for env, i in seen["serfd"]]
    assert ours == seen["serf"]
    assert {i for _, i in ours} == {b"", b"v 1.2\n", b"line\n", b"two\n\n", b"\xff\0\n"}
    assert {name for env, _ in ours for name, _ in env} == {
        "SERF_EVENT", "SERF_SELF_NAME", "SERF_SELF_ROLE", "SERF_TAG_ROLE",
        "SERF_USER_EVENT", "SERF_USER_LTIME", "SERF_QUERY_NAME", "SERF_QUERY_LTIME",
    }  # fmt: skip
    for name, agent in pair.items():
        for line in ("user-event: deploy 1", "query: note", "member-join"):
            assert f"[INFO] agent: Received event: {line}\n" in agent.log(), name


@pytest.mark.parametrize("asker", ["serf", "serfd"])
def test_the_output_of_scripts_becomes_the_same_answer(pair, asker):
    names = list(dict(SCRIPTS))
    answers = ask(pair[asker], *((name, b"load") for name in names))
    of_serf, of_serfd = (
        {name: answer.get(node) for name, answer in zip(names, answers, strict=True)}
        for node in ("serf", "serfd")
    )
    assert of_serfd == of_serf
    ltime = 1 + names.index("environment")
    assert of_serf == {
        "cat": b"load\n",
        "environment": b"SERF_EVENT=query\nSERF_QUERY_LTIME=%d\nSERF_QUERY_NAME=environment\n"
                b"SERF_SELF_ROLE=watch\nSERF_TAG_ROLE=watch\n" % ltime,
        "no-newline": b"load",
        "lines": b"1\n\n2\n",
        "both-outputs": b"out\nerr\nout\n",
        "only-errors": b"err\n",
        "bytes": b"\xff\0\1\n",
        "long": b"x" * 900,
        "too-long": None,
        "very-long": None,
        "nothing": None,
        "fails": None,
        "is-killed": None,
        "no-program": None,
        "twice": b"first\n",
        "a:b": b"colon\n",
    }  # fmt: skip
    refused = "Failed to respond to query 'query: {}': failed to respond to key query: response {}"
    for agent in pair.values():
        for name, why in (
            ("too-long", "exceeds limit of 1024 bytes"),
            ("very-long", "exceeds limit of 1024 bytes"),
            ("twice", "already sent"),
        ):
            agent.wait_for_log(refused.format(name, why))
        agent.wait_for_log("Error invoking script 'echo load; exit 3': exit status 3")
        assert "Error invoking script 'echo load; kill -9 $$': signal: killed" in agent.log()
        assert "Error invoking script '/no/such/program': exit status 127" in agent.log()


def test_a_plugin_receives_events_from_serf_and_answers_its_queries(agents, tmp_path):
    (tmp_path / "answers.py").write_text(PLUGIN)
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"answers": {}}}
    ours = agents.start("serfd", "ours", config=config)
    real = agents.start("serf", "real")
    real.join(ours)
    all_see_exactly([real, ours], {"real": "alive", "ours": "alive"})
    events = Records(real, "user")
    with real.client() as client:
        for name in ("one", "two\n2026 [ERR] forged"):
            client.call("event", {"Name": name, "Payload": b"", "Coalesce": False})
    events.wait("the plugin's event", lambda record: record["Name"] == "heard both")
    assert ask(real, ("heard", b""), ("echo", b"\0"), ("long", b""), ("other", b"")) == [
        {"ours": b"heard both,one,two\n2026 [ERR] forged"}, {"ours": b"real \xff\0"}, {}, {},
    ]  # fmt: skip
    log = ours.log()
    assert (
        "[WARN] hooks.host: plugin answers: Failed to respond to query 'query: long': failed to "
        "respond to key query: response exceeds limit of 1024 bytes\n"
    ) in log
    assert "[INFO] agent: Received event: user-event: one\n" in log
    assert "[INFO] agent: Received event: user-event: two\\n2026 [ERR] forged\n" in log
    assert "[INFO] agent: Received event: query: other\n" in log
