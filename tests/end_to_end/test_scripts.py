"""Scripts that are slow, hang or fail do not delay the daemon that runs them."""

import os
import signal
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.end_to_end.processes import AgentProcess, Agents, Records, all_see_exactly, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

EVENTS, QUERIES = 1500, 20
"""More events than any queue holds, and more queries than scripts that run at the same time."""
TROUBLE = {
    "none": (),
    "hangs": ("*=sleep 1000",) * 6,
    "fails": ("*=exit 1", "*=/no/such/program"),
    "is slow": ("*=sleep 0.5",),
    "writes without end": ("*=yes",),
    "does not read": ("*=exec <&-",),
}


@pytest.fixture
def busy(agents: Agents, request: pytest.FixtureRequest) -> Iterator[AgentProcess]:
    """An agent with the test's bad scripts, and a good one that answers queries."""
    config = {
        "event_handlers": ["query:load=echo fine", *TROUBLE[request.param]],
        "hook_timeout": "500ms",
        "plugins": {"script": {"queue": 100}},
    }
    busy = agents.start("serfd", "busy", config=config)
    yield busy
    busy.signal(signal.SIGTERM)
    assert busy.exit_code() == 1
    until("no script is left", lambda: not kill_all(scripts_of(busy)))


def kill_all(pids: list[int]) -> list[int]:
    """Kill these processes, and return them."""
    for pid in pids:
        try:
            os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:
            continue
    return pids


def scripts_of(agent: AgentProcess) -> list[int]:
    """Return the processes that the agent started, found by a variable in their environment."""
    mark = f"SERF_SELF_NAME={agent.name}".encode()
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if mark in (process / "environ").read_bytes().split(b"\0"):
                found.append(int(process.name))
        except OSError:  # it has exited meanwhile, or belongs to another user
            continue
    return found


def answers(asker: AgentProcess, count: int) -> Counter[str]:
    """Send `count` queries `load` at the same time; return the number of answers by node."""
    answered: Counter[str] = Counter()
    with asker.client() as client:
        query = {"Name": "load", "Timeout": 10_000_000_000}
        running = {client.start("query", query) for _ in range(count)}
        for seq, record in client.records():
            if record["Type"] == "response" and record["Payload"] in ("fine\n", b"fine\n"):
                answered[record["From"]] += 1
                running.remove(seq)
            if not running:
                return answered
            assert record["Type"] != "done", "a query was not answered"
    raise AssertionError("the agent is gone")


@pytest.mark.parametrize("busy", TROUBLE, indirect=True, ids=list(TROUBLE))
def test_scripts_delay_neither_rpc_nor_joins_nor_events_nor_queries(busy, agents):
    other = agents.start("serfd", "other")
    other.join(busy)
    all_see_exactly([busy, other], {"busy": "alive", "other": "alive"})
    events = Records(busy, "user")
    with busy.client() as client:
        for number in range(EVENTS):
            client.call("event", {"Name": f"e{number}", "Payload": b"x", "Coalesce": False})
            if number % 100 == 0:
                assert client.members()
                assert client.stats()
    assert answers(other, 1) == {"busy": 1}
    third = agents.start("serfd", "third")
    third.join(busy)
    assert answers(other, QUERIES) == {"busy": QUERIES}
    until("the stream has all events", lambda: len(events.received) == EVENTS)
    assert [event["Name"] for event in events.received] == [f"e{n}" for n in range(EVENTS)]
    all_see_exactly([busy, other], dict.fromkeys(("busy", "other", "third"), "alive"))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_script_that_ends_its_agent_and_waits_for_its_end_runs_on(number, agents, tmp_path):
    # As `service serf restart` in an event handler does.
    script = (
        f"kill -{number:d} $PPID; while kill -0 $PPID 2> /dev/null; do sleep 0.05; done; "
        f"seq 100000; echo restarted > {tmp_path}/restarted"
    )
    # The parent is a zombie until the test takes its exit code.
    config = {"event_handlers": [f"user:install={script}"]}
    agent = agents.start("serfd", "own", config=config)
    with agent.client() as client:
        client.call("event", {"Name": "install", "Payload": b"", "Coalesce": False})
    start = time.monotonic()
    assert agent.exit_code() == (0 if number == signal.SIGINT else 1)
    assert time.monotonic() - start < 15  # hook_timeout is twice as much
    until("the script has finished", (tmp_path / "restarted").exists)


@pytest.mark.parametrize("after", ["[]", '["user=true"]'])
def test_a_script_that_changes_the_handlers_finishes(after, agents, tmp_path):
    # Like a configuration tool in an event handler, which writes the file and reloads the agent.
    file, log = tmp_path / "own.toml", tmp_path / "own.log"
    script = (
        f"echo 'event_handlers = {after}' > {file}; kill -HUP $PPID; "
        f"until grep -q 'Reload complete' {log}; do sleep 0.05; done; "
        f"echo configured > {tmp_path}/configured"
    )
    config = {"event_handlers": [f"user:configure={script}"]}
    agent = agents.start("serfd", "own", config=config)
    with agent.client() as client:
        client.call("event", {"Name": "configure", "Payload": b"", "Coalesce": False})
        until("the script has finished", (tmp_path / "configured").exists)
    assert "Error invoking script" not in agent.log()
