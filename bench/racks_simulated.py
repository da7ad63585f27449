"""Simulated members with `fail_after = "1s"` die in numbers: `python bench/racks_simulated.py`.

First a random third dies, then one of two sites that are 20 ms apart. No member states a zone.
Every survivor hears of every victim, so with 3,000 members each kind takes seven minutes and 3 GB.
"""

import argparse
import gc
import logging
import random
from functools import lru_cache

from cluster import TABLE_HEAD, row, say

from scripts.large_cluster import LargeCluster
from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.protocol.gossip import rumours
from serfd.protocol.serf import membership
from serfd.protocol.wire import packet

LIMIT = 5.0
"""Simulated seconds to wait."""
STEP = 0.05
REPORTED_FROM = 1000
"""Members from which on a run takes so long that it shows its progress."""
KINDS = {"third": "a third", "site": "one of two sites"}


def all_know(size: int, seed: int, *, has_sites: bool) -> float:
    """Return the seconds until every survivor lists every victim as failed."""
    rng = random.Random(seed)
    count = size // 2 if has_sites else size // 3
    victims = [f"n{number}" for number in rng.sample(range(size), count)]
    config = Config(disable_coordinates=True, fail_after=Seconds(1.0))
    cluster = LargeCluster(size, seed, config, changing=set(victims), die_together=True)
    if has_sites:
        cluster.network.second_site(victims, latency=0.01)
    cluster.pass_time(2 + rng.random())
    for name in victims:
        cluster.kill(name)
    start, survivors = cluster.now, cluster.running
    while unknown := sum(each.machine.table.present - len(survivors) for each in survivors):
        if size >= REPORTED_FROM:
            say(f"  {cluster.now - start:.2f} s: {unknown:,} failures are not listed yet")
        if cluster.now - start > LIMIT:
            return float("inf")
        cluster.pass_time(STEP)  # raises if a survivor is accused
        for each in survivors:
            each.events.clear()  # There would be millions.
    return cluster.now - start


def share_codecs() -> None:
    """Let all nodes share the results of three pure functions, as they share one process.

    A node remembers only its latest few hundred, which here would be those of other nodes.
    """
    remembered = lru_cache(maxsize=1 << 16, typed=True)
    packet.decode = remembered(packet.decode)
    rumours.encode = remembered(rumours.encode)
    membership.ip_text = remembered(membership.ip_text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=3000, help="members (default: 3000)")
    parser.add_argument("--seeds", type=int, default=1, help="runs of each kind (default: 1)")
    parser.add_argument("--only", choices=KINDS, help="so that each can have a core of its own")
    given = parser.parse_args()
    logging.disable(logging.WARNING)
    gc.disable()  # It would walk through millions of entries again and again.
    share_codecs()
    print(TABLE_HEAD, flush=True)
    for kind in [given.only] if given.only else KINDS:
        took = []
        for seed in range(given.seeds):
            took.append(all_know(given.size, seed, has_sites=kind == "site"))
            gc.collect()
        what = f"{given.size:,} simulated, {KINDS[kind]} killed"
        row(f"{what}: all know of all, worst of {given.seeds}", None, max(took), "s", "≤ 3 s")


if __name__ == "__main__":
    main()
