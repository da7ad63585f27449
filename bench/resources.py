"""Many resources with a quorum on three daemons: `python bench/resources.py [NAME ...]`.

Each resource is a table of the plugin `owner` with a majority quorum, and otherwise the defaults.
The daemons run in a network namespace of their own, whose packets are counted. Needs root.
"""

import argparse
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from cluster import Agent, bundled_plugin, row, say, until

NAMES = ("n1", "n2", "n3")
TABLE = """
[plugins.{plugin}.things.r{number}]
quorum = "majority of 3"
gained = ["touch", "{file}"]
lost = ["rm", "-f", "{file}"]
"""
PLUGIN_SIZE = 50
"""Resources in each copy of `owner`, which takes only 64."""
REST = 16.0
"""Seconds until the members have settled, and the joins are no longer announced."""
IDLE_TIME = 15.0
"""Seconds in which each standby asks the voters once."""
START_MAX = 60.0
"""Seconds after which the resources count as never held."""
PERIOD = 0.1
"""Seconds for which a throttled daemon gets its share of a core, as under systemd's `CPUQuota`."""


class Site:
    """Three daemons that have not met yet. A resource has a file while a daemon runs it."""

    def __init__(self, resources: int) -> None:
        self._resources = resources
        self._folder = Path(tempfile.mkdtemp(prefix="resources-"))
        self._running = self._folder / "running"
        self._running.mkdir()
        self.agents: list[Agent] = []
        self.start_cpu = 0.0
        """The seconds of CPU that the daemons took until each was ready."""
        with ExitStack() as on_failure:
            on_failure.callback(self.close)
            for name in NAMES:
                self.agents.append(Agent("serfd", name, f"-config-file={self._configure(name)}"))
                self.start_cpu += self.agents[-1].cpu()
            on_failure.pop_all()

    def join(self) -> None:
        for agent in self.agents[1:]:
            agent.join(self.agents[0])

    def wait_until_held(self) -> None:
        """Raises TimeoutError."""
        until(self._is_held, "all resources are held", every=0.05, limit=START_MAX)

    def cpu(self) -> float:
        return sum(agent.cpu() for agent in self.agents)

    def close(self) -> None:
        for agent in self.agents:
            agent.end()
        shutil.rmtree(self._folder)

    def _configure(self, name: str) -> Path:
        lines = [f'plugin_dirs = ["{self._folder}"]']
        for number in range(self._resources):
            plugin, file = f"owner{number // PLUGIN_SIZE}", f"{self._running}/{number}.{name}"
            shutil.copy(bundled_plugin("owner"), self._folder / f"{plugin}.py")
            lines.append(TABLE.format(plugin=plugin, number=number, file=file))
        path = self._folder / f"{name}.toml"
        path.write_text("\n".join(lines))
        return path

    def _is_held(self) -> bool:
        return len({path.stem for path in self._running.iterdir()}) == self._resources


@contextmanager
def throttled(agents: Sequence[Agent], share: float) -> Iterator[None]:
    """Stop each daemon whenever it has used up its share of a core. Its programs run freely."""
    is_over = threading.Event()

    def throttle() -> None:
        allowed = {agent: agent.cpu() for agent in agents}
        while not is_over.is_set():
            end = time.monotonic() + PERIOD
            allowed = {it: min(cpu, it.cpu()) + share * PERIOD for it, cpu in allowed.items()}
            running = [agent for agent in agents if agent.cpu() < allowed[agent]]
            for agent in running:
                agent.process.send_signal(signal.SIGCONT)
            while time.monotonic() < end:
                time.sleep(0.002)
                for agent in [it for it in running if it.cpu() >= allowed[it]]:
                    agent.process.send_signal(signal.SIGSTOP)
                    running.remove(agent)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def packets_sent() -> int:
    lines = Path("/proc/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Udp:"))
    return int(values[names.index("OutDatagrams")])


# The rows.


def idle(runs: int) -> None:
    least, used, packets = zip(*(_idle() for _ in range(runs)), strict=True)
    row("CPU a second with 50 idle resources", least, used, "ms", "≤ 8")
    row("packets a second that such a daemon sends", None, packets, "", "≤ 20")


def _idle() -> tuple[float, float, float]:
    """Return a daemon's CPU milliseconds without and with resources, and its packets, a second."""
    with closing(Site(50)) as site:
        # Both clusters run at the same time, so that the state of the machine affects both alike.
        with closing(Site(0)) as plain:
            plain.join()
            site.join()
            site.wait_until_held()
            time.sleep(REST)
            before = site.cpu(), plain.cpu()
            time.sleep(2 * IDLE_TIME)
            used, least = site.cpu() - before[0], plain.cpu() - before[1]
        scale = 1000 / len(NAMES) / (2 * IDLE_TIME)
        sent = packets_sent()
        time.sleep(IDLE_TIME)
        rate = (packets_sent() - sent) / IDLE_TIME / len(NAMES)
    return least * scale, used * scale, rate


def start(runs: int) -> None:
    took = [_start_time(share=1) for _ in range(runs)]
    row("from the first join until 100 resources are held", None, took, "s", "≤ 5")


def slow_start(runs: int) -> None:
    took = [_start_time(share=0.1) for _ in range(runs)]
    row("the same with a tenth of a core for each daemon", None, took, "s", "≤ 30")


def _start_time(share: float) -> float:
    with closing(Site(100)) as site, ExitStack() as stack:
        if share < 1:
            stack.enter_context(throttled(site.agents, share))
        began, cpu = time.monotonic(), site.cpu()
        site.join()
        try:
            site.wait_until_held()
        except TimeoutError:
            return math.inf
        say(f"  seconds of CPU for each daemon: {(site.cpu() - cpu) / len(NAMES):.2f}")
        return time.monotonic() - began


ROWS = {"idle": idle, "start": start, "slow-start": slow_start}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"of {', '.join(ROWS)} (default: all)")
    parser.add_argument("--runs", type=int, default=3, help="of each benchmark (default: 3)")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if unknown := set(given.names) - set(ROWS):
        parser.error(f"unknown benchmark {unknown.pop()!r}, expected one of {', '.join(ROWS)}")
    if given.runs < 1:
        parser.error(f"--runs is {given.runs}, expected at least 1")
    if os.geteuid():
        parser.error("only root can create the network")
    if not given.inside:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--inside"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    print("| what | without resources | with | ratio | goal |\n|---|---:|---:|---:|---|")
    for name in given.names or ROWS:
        ROWS[name](given.runs)


if __name__ == "__main__":
    main()
