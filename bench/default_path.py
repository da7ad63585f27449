"""User events with a state directory and no other setting, beside Serf with a shell handler."""

import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import Agent, in_turn, row, tool, until
from rivals import cpu_of

PLUGIN = """
import os
from serfd.hooks import hookimpl

@hookimpl
def user_event():
    fd = os.open({file!r}, os.O_WRONLY | os.O_APPEND)
    os.write(fd, b"x")
    os.close(fd)
"""
KINDS = ("serf", "hook", "script")
"""Serf with a shell handler, serfd with a Python hook, and serfd with Serf's handler."""
BURST = 1000
"""Events in a burst; fewer than wait in Serf's queues before it blocks."""
PAYLOAD = b"." * 100


class Receiver:
    """An agent whose handler appends a byte to a file for each event."""

    def __init__(self, agent: Agent, file: Path) -> None:
        self.agent = agent
        self._file = file

    @property
    def handled(self) -> int:
        """The number of events so far."""
        return self._file.stat().st_size

    def handle(self, count: int, *, coalesce: bool = False) -> float:
        """Send events, each after the last reply. Return the seconds until all are handled."""
        size = self.handled + count
        began = time.monotonic()
        for _ in range(count):
            self.agent.client.event("load", PAYLOAD, coalesce=coalesce)
        pause = 0.0002 if count == 1 else 0.002
        until(lambda: self.handled == size, "every event is handled", every=pause)
        return time.monotonic() - began

    def handle_command(self) -> float:
        """Run the program's `event` command. Return the seconds until its event is handled."""
        size = self.handled + 1
        command = [tool(self.agent.kind), "event", f"-rpc-addr={self.agent.rpc}", "load", PAYLOAD]
        began = time.monotonic()
        with subprocess.Popen(command, stdout=subprocess.DEVNULL):
            until(lambda: self.handled == size, "the event is handled", every=0.0005)
            return time.monotonic() - began

    def cpu(self) -> float:
        """Return the CPU seconds of the agent, of its plugins' processes and of all scripts."""
        return _cpu_of_tree(self.agent.process.pid)


def default_path(quick: bool) -> None:
    """Delay, rate and CPU time of user events with a state directory and default settings."""
    taken = in_turn(_measure, 3 if quick else 9, "default path", kinds=KINDS)
    commands, delays, rates, costs = (
        {kind: [run[field] for run in runs] for kind, runs in taken.items()} for field in range(4)
    )
    row("`event` command to a shell handler", commands["serf"], commands["script"], "ms", "≤ 0.5")
    for kind in "hook", "script":
        what = f"stored event, from RPC to a {kind}"
        row(what, delays["serf"], delays[kind], "ms", "≤ 0.05")
    what = "stored events per second in a burst, to a Python hook"
    row(what, rates["serf"], rates["hook"], "1/s", "≥ 2")
    row("stored event, CPU with a Python hook's", costs["serf"], costs["hook"], "ms", "")
    row("stored event, CPU with a shell handler's", costs["serf"], costs["script"], "ms", "≤ 1.5")


def _measure(kind: str) -> tuple[float, float, float, float]:
    """Return the ms from the command and from RPC to the handler, events a second, and CPU ms."""
    with receiver(kind) as target:
        target.handle(20)
        command = statistics.median(target.handle_command() for _ in range(3))
        delays = []
        # Each program gets what its own `event` command sends by default.
        for _ in range(3 if kind == "serf" else 21):
            time.sleep(0.05)  # no condition: the agent is idle before each event
            delays.append(target.handle(1, coalesce=kind == "serf"))
        time.sleep(0.1)  # no condition: the last script ends
        before = target.cpu()
        seconds = target.handle(BURST)
        time.sleep(0.3)  # no condition: the last script ends, and late writes count too
        cost = (target.cpu() - before) / BURST
    delay = statistics.median(delays)
    rate = round(BURST / seconds)
    return round(1000 * command, 1), round(1000 * delay, 2), rate, round(1000 * cost, 3)


@contextmanager
def receiver(kind: str, *more_options: str) -> Iterator[Receiver]:
    """Start an agent of one of `KINDS`. Its files are in /var/tmp, which is on a real disk."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        folder = Path(name)
        file = folder / "events"
        file.touch()
        options = [] if kind == "hook" else [f"-event-handler=user=printf x >> {file}"]
        if kind != "serf":
            (folder / "plugins").mkdir()
            config = folder / "serfd.toml"
            config.write_text(f'state_dir = "{folder}/state"\ndrop_in_dir = "{folder}/plugins"\n')
            options.append(f"-config-file={config}")
        if kind == "hook":
            (folder / "plugins/count.py").write_text(PLUGIN.format(file=str(file)))
        with Agent("serf" if kind == "serf" else "serfd", "n1", *options, *more_options) as agent:
            yield Receiver(agent, file)


def _cpu_of_tree(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    ended_children = sum(map(int, fields[13:15])) / 100  # in ticks of USER_HZ
    tasks = Path(f"/proc/{pid}/task").iterdir()
    children = [int(child) for task in tasks for child in (task / "children").read_text().split()]
    return cpu_of(pid) + ended_children + sum(map(_cpu_of_tree, children))
