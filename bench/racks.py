"""Many members with `fail_after = "1s"`, beside as many Serf agents: `python bench/racks.py`.

Both clusters run at the same time and are encrypted; each serfd has three services. First they
idle, then single members are killed, then a third at once. 150 of each need 8 GB of memory.
The last rows show whether the cores have limited how soon that third was known.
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
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from cluster import KINDS, TABLE_HEAD, Agent, Streams, agents, row, say, until
from floor import packets_floor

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
    seconds: float
    cpu: float
    """CPU seconds per survivor."""
    received: int
    """Packets per survivor. Like `sent`, it includes those of the other, idle cluster."""
    sent: int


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
        cpu, packets, start = self.cpu(), _udp_packets(), time.monotonic()
        for victim in victims:
            victim.process.kill()

        def took() -> list[float]:
            seen = self._failures()
            return [max(one.get(each.name, math.inf) for one in seen) - start for each in victims]

        with suppress(TimeoutError):  # the table then says "never"
            until(lambda: max(took()) < math.inf, "all observers report the failures", every=0.2)
        received, sent = (
            (now - then) // len(self.running)
            for now, then in zip(_udp_packets(), packets, strict=True)
        )
        return Wave(took(), time.monotonic() - start, self.cpu() - cpu, received, sent)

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


def measure(size: int, idle_seconds: float) -> None:
    """Print the rows for two clusters of this size."""
    key = f"-encrypt={base64.b64encode(os.urandom(32)).decode()}"
    with ExitStack() as stack:
        config = stack.enter_context(tempfile.NamedTemporaryFile("w", suffix=".toml"))
        print(SERFD, file=config, flush=True)
        fleets = []
        for kind, options in zip(KINDS, ([key], [key, f"-config-file={config.name}"]), strict=True):
            say(f"  starting {size} agents of {kind}")
            made = stack.enter_context(agents(kind, size, *options, joined=False))
            (_join_in_turn if kind == "serfd" else _join_twice)(made)
            streams = stack.enter_context(Streams(made[:OBSERVERS], "member-failed"))
            fleets.append(Fleet(made, streams))
        serf, serfd = fleets
        until(lambda: all(map(_is_watched, serfd.running)), "all are watched", every=1)
        time.sleep(15)  # no condition: wait until the joins are no longer retransmitted
        for fleet in fleets:
            fleet.observe()

        what = f"{size} agents, `fail_after` 1 s"
        say(f"  idling for {idle_seconds:g} s")
        idle = _idle_cpu(fleets, idle_seconds)
        row(f"{what}: idle CPU per agent and minute", *idle, "s", "≤ 2")
        single = [
            statistics.median(fleet.kill(1).took[0] for _ in range(SINGLE_KILLS))
            for fleet in fleets
        ]
        row(f"{what}: one killed, until {OBSERVERS} observers know", *single, "s", "≤ 1 s")
        waves = []
        for fleet in fleets:
            waves.append(fleet.kill(size // 3))
            time.sleep(10)  # no condition: gossip dies down, and false failures may still follow
        third = [wave.took for wave in waves]
        killed = f"{what}: {size // 3} killed at once"
        row(f"{killed}, median", *map(statistics.median, third), "s", "≤ 1.6 s")
        row(f"{killed}, the last", *map(max, third), "s", "≤ 0.15")
        row(f"{what}: false failures", serf.false_failures, serfd.false_failures, "", "≤ 0 members")
    _report_load(killed, waves, survivors=len(serfd.running))


def _report_load(what: str, waves: Sequence[Wave], *, survivors: int) -> None:
    """Print what the waves of both kinds have cost, and the floor for serfd's packets."""
    per_core = survivors / len(os.sched_getaffinity(0))
    serf, serfd = waves
    # Serf's packets would be mostly the heartbeats of the idle serfd.
    row(f"{what}: packets that a survivor gets", None, serfd.received, "", "")
    row(f"{what}: packets that it sends", None, serfd.sent, "", "")
    row(f"{what}: its CPU", 1000 * serf.cpu, 1000 * serfd.cpu, "ms", "")
    busy = per_core * serf.cpu, per_core * serfd.cpu
    row(f"{what}: CPU of all survivors, divided by the cores", *busy, "s", "")
    bare = packets_floor(survivors, serfd.seconds, sent=serfd.sent, received=serfd.received)
    row(f"{what}: the same for bare Python with as many packets", None, per_core * bare, "s", "")


def _udp_packets() -> tuple[int, int]:
    """Return how many datagrams all programs in this network have received and sent."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    names, counts = (line.split() for line in lines if line.startswith("Udp:"))
    return int(counts[names.index("InDatagrams")]), int(counts[names.index("OutDatagrams")])


def _join_in_turn(made: list[Agent]) -> None:
    """Let each agent join when the one before it is known.

    All share a few cores here. If the news of many joins piled up, heartbeats would be late.
    """
    say("  joining them")
    for joined, agent in enumerate(made[1:], 2):
        agent.join(made[0])
        for other in random.sample(made[:joined], min(joined, OBSERVERS)):
            until(lambda a=other, n=joined: a.count() == n, f"{other.name} lists {joined}")
    for agent in made:
        until(lambda a=agent: a.count() == len(made), f"{agent.name} lists all")


def _join_twice(made: list[Agent]) -> None:
    """The second join tells an agent of those whose news it has missed, which may take minutes."""
    for agent in made[1:] * 2:
        agent.join(made[0])
    for agent in made:
        until(lambda a=agent: a.count() == len(made), f"{agent.name} lists all")


def _is_watched(agent: Agent) -> bool:
    return not agent.client.call("stats", None)["serf"]["fail_after_fallback"]


def _idle_cpu(fleets: Sequence[Fleet], seconds: float) -> list[float]:
    before = {fleet: fleet.cpu() for fleet in fleets}
    time.sleep(seconds)
    return [(fleet.cpu() - then) * 60 / seconds for fleet, then in before.items()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=150, help="agents of each kind (default: 150)")
    parser.add_argument("--idle", type=float, default=60, help="seconds of idling (default: 60)")
    given = parser.parse_args()
    if given.size - given.size // 3 - SINGLE_KILLS < OBSERVERS:
        parser.error(f"--size {given.size} leaves fewer than {OBSERVERS} observers")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # Each agent takes three here.
    os.chdir(tempfile.gettempdir())
    print(TABLE_HEAD, flush=True)
    measure(given.size, given.idle)


if __name__ == "__main__":
    main()
