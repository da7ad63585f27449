"""Compares serfd with Debian's `serf` in one run: `python bench/compare.py [NAME ...]`.

Each benchmark starts its own agents on loopback, the two kinds in turn, and prints rows: the value
for serf, the value for serfd, the ratio, and whether the goal is met. Run it on a quiet machine.
SERFD_BIN=/another/bin measures the serfd that is installed there, for example an older version.
A value is the median of several runs, and a ratio that of the pairs' ratios, with their range.
`--quick` makes fewer and shorter runs, at least three; `--list` lists the benchmarks; `--page`
writes the rows that docs/internals/benchmarks.md shows to that page and to the README.
"""

import argparse
import gc
import os
import resource
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from io import BytesIO
from pathlib import Path
from typing import BinaryIO

import page
from clients import members_rpc, slow_handler, subscribers
from cluster import (
    LIMIT,
    ROWS,
    TABLE_HEAD,
    Agent,
    agents,
    announcement,
    both,
    by_field,
    in_turn,
    row,
    say,
    tool,
    until,
)
from crowds import intake, merge, storm
from default_path import default_path
from events import event, events, query, query_command
from failures import fail_after, fail_after_simulated
from footprint import connections, ctl, start, stats
from handlers import plugins, script, unruly
from plugin_memory import plugin_memory
from usual_daemon import usual_daemon

MERGE_STEPS = 300
"""Milliseconds, each with one slice of work, in which a node has merged 10,000 members."""
ON_THE_PAGE = (
    "start", "ctl", "intake", "script", "members-rpc", "join", "leave", "event", "query",
    "default-path", "idle", "kill", "fail-after", "events", "storm",
)  # fmt: skip
"""The benchmarks that have a row on the page, the shortest first."""


def idle(quick: bool) -> None:
    """CPU time of an idle agent in clusters of 5 and 20."""
    for size in (20,) if quick else (5, 20):
        # Both at the same time: together they use less than 1 % of a core.
        with agents("serf", size) as serf, agents("serfd", size) as serfd:
            time.sleep(5)  # no condition: wait until the joins are no longer retransmitted
            periods = [_idle_cpu((serf, serfd), 10 if quick else 60) for _ in range(3)]
        what = f"idle agent among {size}, CPU per minute"
        row(what, *zip(*periods, strict=True), "ms", "≤ 0.3")


def _idle_cpu(clusters: Sequence[Sequence[Agent]], seconds: float) -> list[float]:
    """Wait, and return each cluster's CPU milliseconds per agent and minute meanwhile."""

    def used() -> list[float]:
        return [statistics.mean(agent.cpu() for agent in cluster) for cluster in clusters]

    before = used()
    time.sleep(seconds)
    return [60_000 * (now - then) / seconds for now, then in zip(used(), before, strict=True)]


def join(quick: bool) -> None:
    """One more agent joins 9 and 29 others: time until all list each other."""
    for size in (10,) if quick else (10, 30):

        def once(kind: str, size: int = size) -> float:
            with agents(kind, size - 1) as made, Agent(kind, "late") as newcomer:
                start = time.monotonic()
                newcomer.join(made[0])
                for agent in (*made, newcomer):
                    until(lambda a=agent: a.count() == size, f"{agent.name} lists {size}")
                return 1000 * (time.monotonic() - start)

        what = f"join seen by all of {size}"
        row(what, *both(once, 3 if quick else 5, what), "ms", "≤ 0.5")


def kill(quick: bool) -> None:
    """One of 10 agents is killed: time until all others list it as failed."""
    for profile in ("lan",) if quick else ("local", "lan"):

        def once(kind: str, profile: str = profile) -> float:
            with agents(kind, 10, profile=profile) as made:
                start = time.monotonic()
                made[5].end()
                for agent in made[:5] + made[6:]:
                    until(
                        lambda a=agent: a.count("failed") == 1, f"{agent.name} lists it as failed"
                    )
                return time.monotonic() - start

        what = f"kill to failed on all of 10, {profile}"
        # A suspicion's timeout varies by seconds, so a few runs would name a winner by chance.
        row(what, *both(once, 15 if quick else 21, what), "s", "≤ 0.8", shows_ranges=True)


def leave(quick: bool) -> None:
    """One of 10 agents leaves: time until all others list it as left and the command returns."""

    def once(kind: str) -> tuple[float, float]:
        with agents(kind, 10) as made:
            start = time.monotonic()
            command = subprocess.Popen(
                [tool(kind), "leave", f"-rpc-addr={made[5].rpc}"], stdout=subprocess.DEVNULL
            )
            for agent in made[:5] + made[6:]:
                until(lambda a=agent: a.count("left") == 1, f"{agent.name} lists it as left")
            seen = time.monotonic() - start
            assert command.wait(LIMIT) == 0
            return seen, time.monotonic() - start

    seen, returned = by_field(in_turn(once, 3 if quick else 5, "leave"))
    row("leave seen by all of 10", *seen, "s", "≤ 0.15 s")
    row("leave, until the command returns", *returned, "s", "≤ 0.6 s")


def exchange(quick: bool) -> None:
    """A push/pull of 1,000 and 10,000 members: CPU time, longest stall, memory per member.

    The answer to a join is fed to the core in pieces of 64 kB, as TCP delivers it. A stall is one
    such step. The memory is that of a process that joined members with repeating tags, minus that
    of one that joined none.
    """
    for size in (1000, 10_000):
        for packed in (False, True):
            took = [_take_in(size, packed=packed) for _ in range(3 if quick else 7)]
            form = "compressed" if packed else "plain"
            cpu, stall = zip(*took, strict=True)
            goal = "< 25 ms" if size == 1000 else ""
            row(f"push/pull of {size:,} merged, {form}, CPU", None, cpu, "ms", goal)
            goal = "≤ 50 ms" if size == 10_000 else ""
            row(f"push/pull of {size:,}, {form}, longest stall", None, stall, "ms", goal)
    before = _memory_of(0)
    row("memory per known member, of 10,000", None, (_memory_of(10_000) - before) / 10_000,
        "B", "< 600 B")  # fmt: skip


def _node():
    from random import Random

    from serfd.config.settings import Config
    from serfd.protocol.serf.node import Node
    from serfd.protocol.wire.sealing import Keyring

    return Node(
        Config(), name="bench", addr=bytes((127, 0, 0, 1)), port=7946, keyring=Keyring(),
        now=0.0, rng=Random(1), nonce=lambda: bytes(12),
    )  # fmt: skip


def _join_inputs(node, size: int, answer: BinaryIO) -> Iterator[Callable[[], None]]:
    """Inputs of a join that is answered with `size` members, in pieces as from TCP."""
    from serfd.protocol.effects import Address, Connect

    node.join(0.0, [Address("127.0.0.1", 1)])
    stream = next(e.stream for e in node.take_effects() if isinstance(e, Connect))
    while piece := answer.read(65536):
        yield lambda piece=piece: node.stream_received(0.0, stream, piece)
    # The merge goes on in slices after the last member is listed, and holds memory until then.
    for milliseconds in range(1, MERGE_STEPS):
        yield lambda now=milliseconds / 1000: node.wake(now)
    assert node.member_count == size + 1


def _take_in(size: int, *, packed: bool) -> tuple[float, float]:
    """CPU milliseconds for the whole answer to a join, and for the longest input."""
    node = _node()
    took: list[float] = []
    gc.collect()
    for happened in _join_inputs(node, size, BytesIO(announcement(size, packed=packed))):
        start = time.process_time()
        happened()
        node.take_effects()
        took.append(1000 * (time.process_time() - start))
    return sum(took), max(took)


def _memory_of(size: int) -> float:
    """Resident bytes of a new process that has joined a cluster of `size`."""
    code = f"import sys, compare; print(compare._resident_after({size}, sys.stdin.buffer))"
    with tempfile.TemporaryFile() as answer:
        answer.write(announcement(10, packed=False).ljust(65536, b"\0"))
        answer.write(announcement(size, packed=False))
        answer.seek(0)
        here = Path(__file__).resolve().parent
        command = [sys.executable, "-c", code]
        done = subprocess.run(
            command, cwd=here, stdin=answer, capture_output=True, text=True, check=True
        )
    return float(done.stdout)


def _resident_after(size: int, answer: BinaryIO) -> float:
    # A small cluster first, to warm up allocators and caches.
    warm, node = _node(), _node()
    for held, count, source in ((warm, 10, BytesIO(answer.read(65536))), (node, size, answer)):
        for happened in _join_inputs(held, count, source):
            happened()
            held.take_effects()
    gc.collect()
    return resource.getpagesize() * int(Path("/proc/self/statm").read_text().split()[1])


def simulator(quick: bool) -> None:
    """Simulated node-seconds per CPU second, with 50 idle nodes."""
    from serfd.config.settings import Config
    from serfd.sim.cluster import Cluster

    for form, config, goal in (
        ("no coordinates", Config(disable_coordinates=True), ""),
        ("with coordinates", Config(), "≥ 20,000"),
    ):
        cluster = Cluster(size=50, seed=7, config=config)
        cluster.run(10)
        seconds, speeds = 20 if quick else 100, []
        for _ in range(3):
            start = time.process_time()
            cluster.run(seconds)
            speeds.append(50 * seconds / (time.process_time() - start))
        what = f"simulator, 50 idle nodes, {form}, node-seconds per CPU second"
        row(what, None, speeds, "1/s", goal)


BENCHMARKS = {
    function.__name__.replace("_", "-"): function
    for function in (
        idle, ctl, start, stats, connections, join, storm, intake, merge, kill, leave, exchange,
        simulator, fail_after, fail_after_simulated,
        events, event, query, query_command, members_rpc, subscribers, slow_handler,
        script, default_path, plugins, plugin_memory, usual_daemon, unruly,
    )
}  # fmt: skip


def _summary(benchmark: Callable[[bool], None]) -> str:
    return (benchmark.__doc__ or "").partition("\n")[0]


def _serf_version() -> str:
    """Ask Debian, because `serf version` names an older release."""
    command = ["dpkg-query", "--show", "--showformat=Debian's serf ${Version}", "serf"]
    return subprocess.check_output(command, text=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="benchmarks to run (default: all)")
    parser.add_argument("--quick", action="store_true", help="fewer and shorter runs")
    parser.add_argument("--list", action="store_true", help="list the benchmarks")
    parser.add_argument("--page", action="store_true", help="renew the results in docs/")
    given = parser.parse_args()
    if given.list:
        for name, function in BENCHMARKS.items():
            print(f"{name:12} {_summary(function)}")
        return 0
    unknown = [name for name in given.names if name not in BENCHMARKS]
    if unknown:
        parser.error(f"unknown benchmark {unknown[0]!r}, expected one of {', '.join(BENCHMARKS)}")
    if shutil.which("serf") is None:
        parser.error("the real `serf` is not installed: apt-get install serf")
    # As with Ctrl-C, end the agents and remove the files before exiting.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    os.chdir(tempfile.gettempdir())
    print(TABLE_HEAD, flush=True)
    for name in given.names or (ON_THE_PAGE if given.page else BENCHMARKS):
        say(f"{name}: {_summary(BENCHMARKS[name])}")
        began = time.monotonic()
        BENCHMARKS[name](given.quick)
        say(f"  {name} took {time.monotonic() - began:.0f} s")
        if given.page:  # after each benchmark, so that an interrupted run keeps its results
            page.write(page.BESIDE_SERF, _serf_version(), ROWS)
    return 0


if __name__ == "__main__":
    sys.exit(main())
