"""`fail_after = "1s"`: how soon a failure is known, and what it costs."""

import itertools
import logging
import math
import random
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from cluster import Agent, Streams, agents, row, say, until

from serfd.config.settings import Config
from serfd.sim.cluster import Cluster

sys.path.append(str(Path(__file__).resolve().parents[1]))


def fail_after(quick: bool) -> None:
    """One of 10 agents, with `fail_after = "1s"`, is killed: time until all others report it."""
    what = "`fail_after` 1 s, kill to failed on all of 10"
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as config, agents("serfd", 9) as serfd:
        print('fail_after = "1s"', file=config, flush=True)
        kills = _kills(serfd, f"-config-file={config.name}")
        row(what, None, list(itertools.islice(kills, 3 if quick else 7)), "s", "≤ 1 s")
        if not quick:
            took = list(itertools.islice(kills, 100))
            row(f"{what}, p99 of {len(took)}", None, _p99(took), "s", "≤ 1 s")


def _kills(made: Sequence[Agent], *options: str) -> Iterator[float]:
    """Let one victim after another join and die, and yield the seconds until all report it."""
    for trial in itertools.count():
        with (
            Agent(made[0].kind, f"v{trial}", *options) as victim,
            Streams(made, "member-failed") as seen,
        ):
            victim.join(made[0])
            time.sleep(random.uniform(1, 1.3))  # to any moment between two heartbeats
            assert not any(seen.told), "a false failure"
            start = time.monotonic()
            victim.end()
            until(lambda: all(seen.told), "all report the failure", every=0.05)
        yield max(told[0].at for told in seen.told) - start


def fail_after_simulated(quick: bool) -> None:
    """The same among up to 3,000 simulated members; false failures; idle packets.

    False failures are counted with 10 % loss, pauses of up to 0.5 s and a slow watcher.
    """
    logging.disable(logging.WARNING)
    what = "`fail_after` 1 s, simulated"
    extra = _idle_packets(is_watched=True) - _idle_packets(is_watched=False)
    row(f"{what}: extra idle packets a second", None, extra, "packets", "≤ 12 packets")
    seeds, first, false = 100 if quick else 1000, random.randrange(10**9), 0
    say(f"  fresh seeds, from {first} on")
    for seed in range(first, first + seeds):
        if failed := _false_failures(seed):
            say(f"  a false failure with seed {seed}")
        false += failed
    row(f"{what}: false failures in {seeds:,} seeds", None, false, "members", "≤ 0 members")
    trials = 10 if quick else 100
    for size in (10, 100, 1000, 3000):
        each = 1 if size < 1000 else 10
        took = [one for seed in range(trials // each) for one in _crashes(size, seed, each)]
        row(f"{what}: failed on 99 % of {size:,}, p99 of {trials}", None, _p99(took), "s", "≤ 1 s")
    logging.disable(logging.NOTSET)


def _idle_packets(*, is_watched: bool) -> float:
    cluster = Cluster(20, 1)
    if is_watched:
        cluster.processes["n0"].machine.heartbeats.start(1.0)
    cluster.run(30)
    before = cluster.packets
    cluster.run(100)
    return (cluster.packets - before) / 100


def _false_failures(seed: int) -> int:
    """Ten pauses of up to 0.5 s of the member, and of a watcher; 10 % loss; one slow watcher.

    With every other seed, two more members crash meanwhile, so that the reserves check too.
    """
    rng = random.Random(seed)
    size, crashed = rng.randint(3, 8), ["x1", "x2"] if seed % 2 else []
    cluster = Cluster(size, seed, config=Config(disable_coordinates=True))
    heartbeats = cluster.processes["n0"].machine.heartbeats
    heartbeats.start(1.0)
    cluster.run(2)
    for name in crashed:
        cluster.start(name).machine.heartbeats.start(1.0)
        cluster.join(name, "n0")
    cluster.run(2)
    watchers = [peer.name for peer in heartbeats.watchers if peer.name not in crashed]
    crash_at = rng.uniform(0, 8)
    for name in crashed:
        cluster.after(crash_at, cluster.kill, name)
    with cluster.lossy(0.1), cluster.slow(watchers[0], rng.uniform(0.02, 0.5)):
        for _ in range(10):
            cluster.pause("n0", min(0.5, rng.uniform(0.2, 0.8)))
            cluster.pass_time(rng.uniform(0, 0.5))
            cluster.pause(rng.choice(watchers), rng.uniform(0, 0.5))
            cluster.pass_time(rng.uniform(0.6, 1))
    return len({one.about for one in cluster.happened("member-failed")} - set(crashed))


def _crashes(size: int, seed: int, count: int) -> Iterator[float]:
    from scripts.large_cluster import LargeCluster

    rng = random.Random(seed)
    victims = [f"n{number}" for number in range(count)]
    cluster = LargeCluster(size, seed, Config(disable_coordinates=True), changing=victims)
    for name in victims:
        cluster.processes[name].machine.heartbeats.start(1.0)
    cluster.pass_time(2)
    for name in victims:
        cluster.pass_time(rng.uniform(0, 0.3))
        start = cluster.now
        cluster.kill(name)
        while len(seen := cluster.happened("member-failed", about=name)) < 0.99 * len(
            cluster.running
        ):
            cluster.pass_time(0.05)
        yield seen[math.ceil(0.99 * len(cluster.running)) - 1].time - start


def _p99(values: Sequence[float]) -> float:
    return sorted(values)[math.ceil(0.99 * len(values)) - 1]
