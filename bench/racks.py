"""Many members with `fail_after = "1s"`, beside as many Serf agents: `python bench/racks.py`.

The two kinds take turns, each with a new, encrypted cluster; each serfd has three services. First
the members idle, then single ones are killed, then a third at once. 150 need 7 GB of memory.
The last row shows whether the cores have limited how soon that third was known.
"""

import argparse
import base64
import math
import os
import random
import resource
import statistics
import tempfile
import time
from contextlib import ExitStack, suppress
from typing import NamedTuple

from cluster import TABLE_HEAD, Agent, Streams, agents, by_field, in_turn, row, say, until

OBSERVERS = 5
SINGLE_KILLS = 3
SERFD = """
fail_after = "1s"
services = {web = {port = 8080}, api = {port = 8081}, metrics = {port = 9100}}
"""


class Wave(NamedTuple):
    """What has happened from a kill until all observers knew of all victims."""

    took: list[float]
    """For each victim, the seconds until all observers knew."""
    cpu: float
    """CPU seconds per survivor."""


class Fleet:
    """The agents of one kind. The first few observe, and are never killed."""

    def __init__(self, made: list[Agent], streams: Streams) -> None:
        self.running = list(made)
        self._streams = streams
        self._killed: set[str] = set()
        self._since = 0.0

    def observe(self) -> None:
        """Count failures from now on."""
        self._since = time.monotonic()

    def kill(self, count: int) -> Wave:
        """Kill random members at once, and wait until all observers know."""
        victims = random.sample(self.running[OBSERVERS:], count)
        self._killed |= {victim.name for victim in victims}
        self.running = [agent for agent in self.running if agent not in victims]
        cpu, start = self.cpu(), time.monotonic()
        for victim in victims:
            victim.process.kill()

        def took() -> list[float]:
            seen = self._failures()
            return [max(one.get(each.name, math.inf) for one in seen) - start for each in victims]

        with suppress(TimeoutError):  # the table then says "never"
            until(lambda: max(took()) < math.inf, "all observers report the failures", every=0.2)
        return Wave(took(), self.cpu() - cpu)

    def cpu(self) -> float:
        """Return the mean CPU seconds that the running agents have used so far."""
        return statistics.mean(agent.cpu() for agent in self.running)

    @property
    def false_failures(self) -> int:
        """Members that an observer has listed as failed although they were not killed."""
        return len({name for seen in self._failures() for name in seen} - self._killed)

    def _failures(self) -> list[dict[str, float]]:
        return [
            {
                member["Name"]: record.at
                for record in list(told)
                if record.at >= self._since
                for member in record.body["Members"]
            }
            for told in self._streams.told
        ]


def run(kind: str, size: int, idle_seconds: float) -> list[float]:
    """Start a cluster of one kind, and return its value for each row of `measure`."""
    options = [f"-encrypt={base64.b64encode(os.urandom(32)).decode()}"]
    with ExitStack() as stack:
        if kind == "serfd":
            config = stack.enter_context(tempfile.NamedTemporaryFile("w", suffix=".toml"))
            print(SERFD, file=config, flush=True)
            options.append(f"-config-file={config.name}")
        made = stack.enter_context(agents(kind, size, *options, joined=False))
        (_join_in_turn if kind == "serfd" else _join_twice)(made)
        fleet = Fleet(made, stack.enter_context(Streams(made[:OBSERVERS], "member-failed")))
        time.sleep(15)  # no condition: wait until the joins are no longer retransmitted
        fleet.observe()
        before = fleet.cpu()
        time.sleep(idle_seconds)
        idle = (fleet.cpu() - before) * 60 / idle_seconds
        single = statistics.median(fleet.kill(1).took[0] for _ in range(SINGLE_KILLS))
        took, cpu = fleet.kill(size // 3)
        time.sleep(10)  # no condition: false failures may still follow
        per_core = cpu * len(fleet.running) / len(os.sched_getaffinity(0))
        return [idle, single, statistics.median(took), max(took), fleet.false_failures, per_core]


def measure(size: int, idle_seconds: float, runs: int) -> None:
    """Print the rows for clusters of this size."""
    what = f"{size} agents, `fail_after` 1 s"
    killed = f"{what}: {size // 3} killed at once"
    rows = [
        (f"{what}: idle CPU per agent and minute", "s", "≤ 2"),
        (f"{what}: one killed, until {OBSERVERS} observers know", "s", "≤ 1 s"),
        (f"{killed}, median", "s", "≤ 1.6 s"),
        (f"{killed}, the last", "s", "≤ 0.15"),
        (f"{what}: false failures", "", "≤ 0 members"),
        (f"{killed}: CPU of all survivors, divided by the cores", "s", ""),
    ]
    taken = in_turn(lambda kind: run(kind, size, idle_seconds), runs, what)
    for (name, unit, goal), values in zip(rows, by_field(taken), strict=True):
        row(name, *values, unit, goal)


def _join_in_turn(made: list[Agent]) -> None:
    """Let each agent join when the one before it is known, and wait until all are watched.

    All share a few cores here. If the news of many joins piled up, heartbeats would be late.
    """
    say("  joining them")
    for joined, agent in enumerate(made[1:], 2):
        agent.join(made[0])
        for other in random.sample(made[:joined], min(joined, OBSERVERS)):
            until(lambda a=other, n=joined: a.count() == n, f"{other.name} lists {joined}")
    for agent in made:
        until(lambda a=agent: a.count() == len(made), f"{agent.name} lists all")
    until(lambda: all(map(_is_watched, made)), "all are watched", every=1)


def _join_twice(made: list[Agent]) -> None:
    """The second join tells an agent of those whose news it has missed, which may take minutes."""
    for agent in made[1:] * 2:
        agent.join(made[0])
    for agent in made:
        until(lambda a=agent: a.count() == len(made), f"{agent.name} lists all")


def _is_watched(agent: Agent) -> bool:
    return not agent.client.call("stats", None)["serf"]["fail_after_fallback"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=150, help="agents of each kind (default: 150)")
    parser.add_argument("--idle", type=float, default=20, help="seconds of idling (default: 20)")
    parser.add_argument("--runs", type=int, default=5, help="clusters of each kind (default: 5)")
    given = parser.parse_args()
    if given.size - given.size // 3 - SINGLE_KILLS < OBSERVERS:
        parser.error(f"--size {given.size} leaves fewer than {OBSERVERS} observers")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # Each agent takes three here.
    os.chdir(tempfile.gettempdir())
    print(TABLE_HEAD, flush=True)
    measure(given.size, given.idle, given.runs)


if __name__ == "__main__":
    main()
