"""Plugins compared with Serf's event scripts: events per second, and delay of an event."""

import json
import os
import statistics
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster import Agent, agents, both, row, say, until
from partner import keep_step
from rivals import cpu_of

from serfd.client.connection import Connection
from serfd.client.errors import SerfError

SCRIPT = """#!/bin/sh
cat >> "$1"
"""
SCRIPT_EVENTS = 200
"""Events per run; fewer than wait in the queue before either kind drops any."""
BACKLOG = 500
"""Events that wait in the queue; few enough that neither kind drops any."""
BACKLOGS = 6
"""Backlogs of which `plugin_cpu` takes the mean; one alone takes only a few milliseconds."""

COUNTER = '''
"""Waits until all events are queued, then writes their number and the time they took."""
import json, time
from serfd.hooks import hookimpl, Struct
from twisted.internet.defer import Deferred

class Plugin:
    class Settings(Struct):
        file: str

    def __init__(self, agent, settings):
        self._file = settings.file

    @hookimpl
    def query(self, query):
        self._gate.callback(None)
        return "go"

    @hookimpl
    def user_event(self, event):
        if event.name == "wait":
            self._first, self._count, self._gate = 0.0, 0, Deferred()
            return self._gate
        if event.name == "last":
            took = time.monotonic() - self._first
            with open(self._file, "w") as file:
                json.dump([self._count, took], file)
            return None
        self._first = self._first or time.monotonic()
        self._count += 1
'''

STAMPS = '''
"""Writes for each event how long after sending it arrived here."""
import time
from serfd.hooks import hookimpl, Struct

class Plugin:
    class Settings(Struct):
        file: str

    def __init__(self, agent, settings):
        self._file = open(settings.file, "a", buffering=1)

    @hookimpl
    def user_event(self, event):
        self._file.write(f"{time.monotonic() - float(event.payload)}\\n")
'''

SLOW = '''
"""Takes ten seconds for each event."""
from serfd.hooks import Agent, hookimpl
from twisted.internet.task import deferLater

class Plugin:
    def __init__(self, agent):
        self._agent = agent

    @hookimpl
    def user_event(self):
        return deferLater(self._agent.reactor, 10, lambda: None)
'''

UNRULY = """
import os, re, time
from serfd.hooks import hookimpl

@hookimpl
def user_event(agent):
    while True: {}
"""
FAULTS = {
    "spins": "re.match('(a+)+$', 'a' * 99 + 'b')",
    "sleeps": "time.sleep(600)",
    "crashes": "os.kill(os.getpid(), 11)",
    "floods": "agent.metrics.count('calls')",
}


def script(quick: bool) -> None:
    """CPU time of an agent and of its script, for an event that the script writes to a file."""
    taken = both(script_cpu, 5 if quick else 15, "script handler")
    row("script handler, CPU per event with the script's", *taken, "ms", "≤ 1")


def script_cpu(kind: str) -> float:
    """Return the CPU milliseconds of a new agent and of its script, for each event."""
    with tempfile.TemporaryDirectory() as folder:
        program, written = Path(folder, "handler"), Path(folder, "written")
        program.write_text(SCRIPT)
        program.chmod(0o755)
        written.touch()
        with agents(kind, 1, f"-event-handler=user={program} {written}") as (agent,):

            def handle(count: int) -> None:
                size = written.stat().st_size + count * len("x\n")
                for _ in range(count):
                    agent.client.event("load", b"x", coalesce=False)
                until(lambda: written.stat().st_size == size, "the script handled every event")
                until(lambda: not agent.has_children(), "the last script has ended")

            handle(10)
            keep_step()
            before = agent.cpu() + agent.children_cpu()
            handle(SCRIPT_EVENTS)
            return 1000 * (agent.cpu() + agent.children_cpu() - before) / SCRIPT_EVENTS


def plugins(quick: bool) -> None:
    """Events per second to a plugin and to a script, and the effect of a slow second plugin.

    This compares unlike things: Serf can only start a process for each event, while serfd calls a
    plugin. `script` compares a script with a script.
    """
    rounds = 3 if quick else 5
    scripts, told, apart = [], [], []
    for _ in range(rounds):
        scripts.append(_scripts_rate())
        told.append(plugin_rate())
        apart.append(plugin_rate(own_process=True))
        say(f"  events per second: script {scripts[-1]:.0f}, plugin {told[-1]:.0f}")
    row("events per second: a script of Serf, a plugin of serfd", scripts, told, "1/s", "≥ 50")
    what = "events per second: a script of Serf, a plugin in its own process"
    row(what, scripts, apart, "1/s", "≥ 10")
    delay = [1000 * statistics.median(_latencies(own_process=True)) for _ in range(rounds)]
    row("event to a plugin's own process, median", None, delay, "ms", "≤ 1")
    memory = [own_process_memory() for _ in range(rounds)]
    row("memory of a plugin's own process", None, memory, "MiB", "≤ 32")
    alone, beside = [], []
    for _ in range(rounds):
        alone += _latencies()
        beside += _latencies(slow=True)
    for name, share in (("median", 0.5), ("p99", 0.99)):
        before, after = (_quantile(taken, share) * 1000 for taken in (alone, beside))
        row(f"event to plugin, {name}, alone", None, before, "ms", "")
        row(f"event to plugin, {name}, beside a slow one", None, after, "ms", "")


def own_process_memory() -> float:
    """Return the resident MiB of the process in which a small plugin runs."""
    with _daemon(own_process=True, stamps=STAMPS) as (agent, _):
        pid = until(lambda: agent.client.plugins()[0]["Pid"], "the plugin has a process")
        pages = Path(f"/proc/{pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGESIZE") / 2**20


def unruly(quick: bool) -> None:
    """Suspicions of a node whose plugins spin, sleep, crash and flood it from their processes."""
    seconds = 40 if quick else 300
    sources = {name: UNRULY.format(fault) for name, fault in FAULTS.items()}
    with (
        _daemon(own_process=True, **sources) as (agent, _),
        Agent("serf", "one") as one,
        Agent("serf", "two") as two,
    ):
        peers = one, two
        for peer in peers:
            peer.join(agent)
        until(lambda: all(peer.count() == 3 for peer in peers), "all have met")
        logs = [_monitor(peer) for peer in peers]
        for _ in range(seconds):
            peers[0].client.event("work", coalesce=False)
            time.sleep(1)
        assert all(plugin["Restarts"] for plugin in agent.client.plugins())
        assert all(any("work" in line for line in log) for log in logs)
        suspicions = sum("Suspect" in line for log in logs for line in log)
    row(f"suspicions in {seconds} s of unruly plugins", None, suspicions, "", "≤ 0")


def _monitor(agent: Agent) -> list[str]:
    """Return a list that gets the agent's log lines."""
    lines: list[str] = []
    client = Connection(agent.rpc)
    client.start("monitor", {"LogLevel": "DEBUG"})

    def read() -> None:
        with client, suppress(SerfError):  # the agent has ended
            lines.extend(record["Log"] for _, record in client.records())

    threading.Thread(target=read, daemon=True).start()
    return lines


def _scripts_rate() -> float:
    """Events per second of a real agent, which runs `true` for each event, one at a time."""
    with tempfile.TemporaryDirectory() as folder:
        first, last = Path(folder, "first"), Path(folder, "last")
        handlers = [
            # The first script holds up the others until every event is queued.
            "user:wait=while [ ! -e go ]; do sleep 0.01; done".replace("go", f"{folder}/go"),
            "user:first=touch " + str(first),
            "user:count=true",
            "user:last=touch " + str(last),
        ]
        with agents("serf", 1, *(f"-event-handler={each}" for each in handlers)) as (agent,):
            _send(agent)
            Path(folder, "go").touch()
            until(last.exists, "the last script ran")
            return BACKLOG / ((last.stat().st_mtime_ns - first.stat().st_mtime_ns) / 1e9)


def plugin_rate(*, own_process: bool = False) -> float:
    """Return how many queued events a plugin gets in a second."""
    with _daemon(own_process=own_process, counter=COUNTER) as (agent, files):
        _send(agent)
        return (BACKLOG + 1) / _release(agent, files["counter"])


def plugin_cpu(*, own_process: bool) -> tuple[float, float]:
    """Return the CPU microseconds in which a plugin gets an event, in all processes.

    The first value counts from the mailbox on, and the second from the RPC request.
    """
    with _daemon(own_process=own_process, counter=COUNTER) as (agent, files):
        pids = {agent.process.pid}
        if own_process:
            pids.add(until(lambda: agent.client.plugins()[0]["Pid"], "the plugin has a process"))
        used, before = 0.0, sum(map(cpu_of, pids))
        for _ in range(BACKLOGS):
            _send(agent)
            keep_step()
            used -= sum(map(cpu_of, pids))
            _release(agent, files["counter"])
            used += sum(map(cpu_of, pids))
        whole, events = sum(map(cpu_of, pids)) - before, BACKLOGS * BACKLOG
        return 1e6 * used / events, 1e6 * whole / events


def _release(agent: Agent, file: Path) -> float:
    """Let the plugin `COUNTER` take its queued events. Return the seconds that this has taken."""
    file.unlink(missing_ok=True)
    with Connection(agent.rpc) as client:  # closed before the query's time is over
        assert any(each["Type"] == "response" for each in client.query("go"))
    count, took = json.loads(until(lambda: _read(file), "the plugin received the last event"))
    assert count == BACKLOG + 1, count
    return took


def _latencies(*, slow: bool = False, own_process: bool = False) -> list[float]:
    """Seconds from just before each RPC request to the plugin's hook, one event at a time."""
    with _daemon(own_process=own_process, stamps=STAMPS, **({"slow": SLOW} if slow else {})) as (
        agent,
        files,
    ):
        for number in range(200):
            agent.client.event("tick", repr(time.monotonic()).encode(), coalesce=False)
            until(
                lambda n=number: _read(files["stamps"]).count("\n") == n + 1,
                "the plugin received the event",
            )
        return [float(line) for line in _read(files["stamps"]).splitlines()]


def _send(agent: Agent) -> None:
    for name in ("wait", "first", *["count"] * BACKLOG, "last"):
        agent.client.event(name, coalesce=False)


@contextmanager
def _daemon(
    *, own_process: bool = False, **sources: str
) -> Iterator[tuple[Agent, dict[str, Path]]]:
    """A daemon with these plugins, each with a file to write to."""
    with tempfile.TemporaryDirectory() as folder:
        files = {name: Path(folder, f"{name}.txt") for name in sources}
        config = Path(folder, "serfd.toml")
        lines = [f'plugin_dirs = ["{folder}"]', f"own_process = {str(own_process).lower()}"]
        for name, source in sources.items():
            Path(folder, f"{name}.py").write_text(source)
            lines.append(f"[plugins.{name}]")
            if "Settings" in source:
                lines.append(f'file = "{files[name]}"')
        config.write_text(os.linesep.join(lines))
        with agents("serfd", 1, f"-config-file={config}") as (agent,):
            yield agent, files


def _read(path: Path) -> str:
    return path.read_text() if path.exists() else ""


def _quantile(values: list[float], share: float) -> float:
    return sorted(values)[min(len(values) - 1, int(len(values) * share))]
