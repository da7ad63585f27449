"""The experiments of the papers that serfd builds on, in the simulator: `make experiments`.

- Lifeguard (Dadgar, Phillips and Currey, 2017): how often are healthy members accused because
  others are slow?
- Rapid (Suresh et al., 2018): what does the cluster do about members that hear nobody, on and off?
- Serf's convergence model: how fast do an event, a join and a death spread, and at what cost?

The results go to docs/internals/experiments.md, with plots. `--quick` makes smaller ones, to try
the program.
"""

import argparse
import gc
import logging
import os
from collections.abc import Callable, Iterable, Sequence
from multiprocessing import get_context
from multiprocessing.pool import Pool as Workers
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

import msgspec

from scripts.large_cluster import LargeCluster
from scripts.line_plot import Curve, plot
from serfd.config.settings import Config
from serfd.events import Event, MemberEvent, MemberEventKind, UserEvent
from serfd.sim.cluster import Cluster

PAGE = Path(__file__).parents[1] / "docs/internals/experiments.md"
START, END = "<!-- measured: start -->\n", "<!-- measured: end -->\n"
FAILED = MemberEventKind.FAILED.value

LIFEGUARD = {
    "SWIM": {"awareness_max_multiplier": 1, "suspicion_max_timeout_mult": 1},
    "with local health": {"suspicion_max_timeout_mult": 1},
    "with longer suspicions": {"awareness_max_multiplier": 1},
    "Lifeguard": {},
}
"""The parts of Lifeguard that serfd's settings can turn off."""
BLOCKED = (1, 8, 32)
"""How many of the 128 nodes are blocked at the same time."""
BLOCKS = (8.0, 16.0, 32.0)
"""For how many seconds they are blocked, one after the other."""
PAUSE = 1.0
"""Seconds that they run in between."""
CRASHES = 5
"""Runs in which the time to detect a crash is measured."""
MODEL = {100: "1,400 ms", 1000: "1,600 ms", 10_000: "2,000 ms"}
"""When 99 % of this many nodes have an event, according to Serf's convergence simulator."""


class Accused(NamedTuple):
    """Reported failures of members that were running."""

    blocked: int
    """Of those that were blocked or cut off."""
    healthy: int
    among_healthy: int
    """Of healthy members, by healthy members."""
    packets: int


def config(**gossip: int) -> Config:
    """Return the default configuration, with some settings of gossip changed."""
    default = Config(enable_compression=False)
    return msgspec.structs.replace(
        default, gossip=msgspec.structs.replace(default.gossip, **gossip)
    )


def started(nodes: int, seed: int, settings: Config) -> Cluster:
    """Return a cluster in which anything may happen to any member."""
    cluster = LargeCluster(nodes, seed, settings, changing={f"n{i}" for i in range(nodes)})
    cluster.pass_time(2)
    return cluster


def lifeguard(settings: str, blocked: int, seed: int, *, nodes: int = 128) -> Accused:
    """Block the network of some nodes again and again, while their timers run."""
    cluster = started(nodes, seed, config(**LIFEGUARD[settings]))
    victims = Random(f"{seed} blocked").sample(sorted(cluster.processes), blocked)
    for seconds in BLOCKS:
        for victim in victims:
            cluster.network.block(victim, until=cluster.now + seconds)
        cluster.pass_time(seconds + PAUSE)
    cluster.pass_time(15)
    return _accused(cluster, victims)


def detection(settings: str, seed: int, *, nodes: int = 128) -> tuple[float, float]:
    """Return the seconds from a crash until the first node reports it, and the last."""
    cluster = started(nodes, seed, config(**LIFEGUARD[settings]))
    begin = cluster.now
    cluster.kill("n1")
    cluster.run_until(lambda: len(cluster.happened(FAILED)) == nodes - 1, limit=120, every=1)
    first, *_, last = cluster.happened(FAILED)
    return first.time - begin, last.time - begin


def rapid(share: float, nodes: int, seed: int) -> Accused:
    """Let a share of the nodes hear nobody for 20 s, and everybody for 20 s, twice."""
    cluster = started(nodes, seed, config())
    victims = Random(f"{seed} deaf").sample(sorted(cluster.processes), round(share * nodes))
    for _ in range(2):
        with cluster.cut(cluster.processes, victims):
            cluster.pass_time(20)
        cluster.pass_time(20)
    return _accused(cluster, victims)


def _accused(cluster: Cluster, victims: Sequence[str]) -> Accused:
    # The history would be too short for this.
    reports = [
        (process.key in victims, member.name in victims)
        for process in cluster.running
        for _, event in process.events
        if isinstance(event, MemberEvent) and event.kind is MemberEventKind.FAILED
        for member in event.members
    ]
    blocked = sum(about for _, about in reports)
    return Accused(blocked, len(reports) - blocked, reports.count((False, False)), cluster.packets)


class Spread(NamedTuple):
    """How something became known in a cluster."""

    times: list[float]
    """When each node learned of it, in seconds from its beginning."""
    packets: float
    """Packets per node, beyond those of an idle cluster."""
    size: float
    """Bytes per node, likewise."""

    def until(self, percent: int) -> float:
        """Return the milliseconds until this share of the nodes knew it."""
        return 1000 * self.times[percent * (len(self.times) - 1) // 100]


class Convergence(NamedTuple):
    """One cluster."""

    event: Spread
    join: Spread
    death: Spread
    idle: float
    """Packets that an idle node sends in a second."""


def convergence(nodes: int, seed: int) -> Convergence:
    """Send an event, let a node join, and kill one."""
    # Without regular state exchanges: all must learn it from gossip.
    cluster = LargeCluster(nodes, seed, config(push_pull_interval=0), changing={"n2"})
    cluster.pass_time(2)
    packets, size = cluster.packets, cluster.packet_bytes
    cluster.pass_time(2)
    idle = (cluster.packets - packets) / 2, (cluster.packet_bytes - size) / 2

    def spread(act: Callable[[], object], is_it: Callable[[Event], bool]) -> Spread:
        begin, packets, size = cluster.now, cluster.packets, cluster.packet_bytes
        act()
        times: list[float] = []
        while len(times) < nodes or any(len(one.machine.outbox) for one in cluster.running):
            assert cluster.now < begin + 120, f"only {len(times)} of {nodes} nodes know it"
            cluster.pass_time(1)
            times = [
                at - begin
                for process in cluster.running
                for at, event in process.events
                if at >= begin and is_it(event)
            ]
        seconds = cluster.now - begin
        return Spread(
            sorted(times),
            (cluster.packets - packets - seconds * idle[0]) / nodes,
            (cluster.packet_bytes - size - seconds * idle[1]) / nodes,
        )

    def about(name: str, kind: MemberEventKind) -> Callable[[Event], bool]:
        return lambda event: (
            isinstance(event, MemberEvent)
            and event.kind is kind
            and any(member.name == name for member in event.members)
        )

    event = spread(lambda: cluster.user_event("n1", "news"), lambda it: type(it) is UserEvent)
    newcomer = cluster.start(f"n{nodes}").key
    join = spread(lambda: cluster.join(newcomer, "n1"), about(newcomer, MemberEventKind.JOIN))
    death = spread(lambda: cluster.kill("n2"), about("n2", MemberEventKind.FAILED))
    return Convergence(event, join, death, idle[0] / nodes)


# The page.


def table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Return a Markdown table; all columns but the first are numbers."""
    lines = [head, ["---", *["---:"] * (len(head) - 1)], *rows]
    return "".join(f"| {' | '.join(map(str, line))} |\n" for line in lines) + "\n"


def lifeguard_part(pool: Workers, *, quick: bool) -> str:
    """Run the Lifeguard experiment; return its tables."""
    counts, seeds = (BLOCKED[:2], [1]) if quick else (BLOCKED, [1])
    runs = [(name, count, seed) for name in LIFEGUARD for count in counts for seed in seeds]
    found = dict(zip(runs, pool.starmap(lifeguard, runs, chunksize=1), strict=True))
    totals = {
        name: Accused(*map(sum, zip(*(found[run] for run in runs if run[0] == name), strict=True)))
        for name in LIFEGUARD
    }
    base = totals["SWIM"]

    def of_base(value: int, total: int) -> str:
        return f"{value:,} ({100 * value / total:.2f} %)" if total else f"{value:,}"

    curves = [
        Curve(name, [(count, sum(found[name, count, seed].healthy for seed in seeds))
                     for count in counts])
        for name in LIFEGUARD
    ]  # fmt: skip
    if not quick:
        PAGE.with_name("lifeguard.svg").write_text(
            plot(curves, x="nodes blocked at the same time", y="false positives")
        )
    rows = []
    for name, total in totals.items():
        times = pool.starmap(detection, [(name, seed) for seed in range(CRASHES)])
        rows.append(
            [name, of_base(total.healthy, base.healthy),
             of_base(total.among_healthy, base.among_healthy), of_base(total.packets, base.packets),
             *(f"{median(column):.2f} s" for column in zip(*times, strict=True))]
        )  # fmt: skip
    heads = ["128 nodes", "false positives", "at healthy members", "packets",
             "first detection", "full detection"]  # fmt: skip
    paper = ["Lifeguard in the paper", "1.53 %", "1.89 %", "", "", ""]
    return table(heads, [*rows, paper]) + "![false positives](lifeguard.svg)\n\n"


def rapid_part(pool: Workers, *, quick: bool) -> str:
    """Run the experiment of the Rapid paper; return its table."""
    runs = [(share, nodes, 1) for nodes in ((100,) if quick else (100, 300))
            for share in (0.01, 0.05)]  # fmt: skip
    found = pool.starmap(rapid, runs, chunksize=1)
    return table(
        ["nodes", "of them deaf", "failures reported, per node", "of healthy members, in all"],
        [
            [f"{nodes:,}", round(share * nodes), f"{sum(one[:2]) / nodes:.1f}", one.healthy]
            for (share, nodes, _), one in zip(runs, found, strict=True)
        ],
    )


def convergence_part(pool: Workers, *, quick: bool) -> str:
    """Measure how fast news spreads; return two tables."""
    sizes = (100, 300) if quick else (100, 1000, 3000, 10_000)
    found = pool.starmap(convergence, [(size, 1) for size in sizes], chunksize=1)
    rows, costs, curves = [], [], []
    for size, one in zip(sizes, found, strict=True):
        for what in ("event", "join", "death"):
            spread: Spread = getattr(one, what)
            rows.append(
                [f"{what}, {size:,} nodes", *(f"{spread.until(p):,.0f} ms" for p in (50, 99, 100)),
                 MODEL.get(size, "") if what == "event" else "",
                 f"{spread.packets:.0f}", f"{spread.size / 1000:.1f} kB"]
            )  # fmt: skip
        costs.append([f"{size:,}", f"{one.idle:.2f}"])
        curves.append(Curve(f"{size:,} nodes", [(one.event.until(p), p) for p in range(100)]))
    if not quick:
        PAGE.with_name("convergence.svg").write_text(
            plot(curves, x="milliseconds", y="% of the nodes that have an event")
        )
    heads = ["what", "half know it", "99 %", "all", "99 % in Serf's model", "packets", "bytes"]
    idle = ["nodes", "packets per idle node and second"]
    return table(heads, rows) + "![how an event spreads](convergence.svg)\n\n" + table(idle, costs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="smaller experiments; no page")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="how many runs at a time")
    given = parser.parse_args()
    logging.getLogger("serfd").setLevel(logging.CRITICAL + 1)
    parts = []
    # Each run has a process of its own, so it need not search its many objects for garbage.
    with get_context("fork").Pool(given.jobs, gc.disable, maxtasksperchild=1) as pool:
        for title, part in (
            ("Healthy members beside slow ones (Lifeguard)", lifeguard_part),
            ("Members that hear nobody, on and off (Rapid)", rapid_part),
            ("How news spreads", convergence_part),
        ):
            parts.append(f"## {title}\n\n{part(pool, quick=given.quick)}")
            print(parts[-1], flush=True)
    if not given.quick:
        head, _, rest = PAGE.read_text().partition(START)
        PAGE.write_text(head + START + "\n" + "".join(parts) + END + rest.partition(END)[2])


if __name__ == "__main__":
    main()
