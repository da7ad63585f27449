"""The trials with which beside_release.py compares two versions of serfd.

The two runs of a pair take place at the same time, and beside_release.py keeps them on one core.
They then take turns every few milliseconds, and so meet the machine at the same speed. Each run
starts its own daemons, so that pairs are independent. Every value is a cost: less is better. None
may be the duration of work that keeps the core busy, which would include the other version's work.
Such durations are measured `one_by_one`, which is too noisy to be part of the default.

No trial times a kill, a leave or a crowd that joins. Those times are drawn by the protocol's random
timers, and hundreds of runs would be needed to see 15 %; the simulator enforces their limits.
"""

import itertools
import multiprocessing
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

import answers
from beside_consul import CHECKS, HEALTH_AND_TEMPLATE, Target, checker, files_of
from clients import fan_out, members_cpu
from cluster import Agent, agents, free_port, installation, until
from crowds import take_in
from events import BURST, burst, event_times, query_times
from footprint import command_cpu, start_once, stats_cpu
from handlers import own_process_memory, plugin_cpu, script_cpu
from once_bursts import once_burst
from partner import keep_step, partnership, withdraw
from resources import Site
from rivals import Rival, serfd
from services import UNPROBED, daemon
from stand_ins import Crowd
from stored_events import backlog_cpu, stored_event_cpu
from usual_daemon import usual_start

from serfd.daemon.freed_memory import TRIM_DELAY

Costs = Sequence[float]
"""The result of one run: a value for each row of its trial."""
Batches = Iterator[Sequence[tuple[Costs, Costs]]]
"""Each step measures one or more pairs of results, the earlier version's first. It never ends."""

ALL_CORES = os.sched_getaffinity(0)
"""The cores that this process may use before beside_release.py confines it to one."""
DELAY_ROUNDS = 3
RESOURCES = 50
IDLE_SIZE = 8
IDLE_SECONDS = 10
SETTLE_SECONDS = 12
"""Longer than the gossip about the joins, and than the doctor's first test. That comes 5 s after
the start, or after 10 s on a member that has just met more than four others."""
MEMBER_CHANGES = 200
FOLLOWER = """
from pathlib import Path
from serfd.hooks import hookimpl

calls = Path(__file__).with_name("calls").open("ab", buffering=0)

@hookimpl
def member_join():
    calls.write(b".")

@hookimpl
def member_update():
    calls.write(b".")
"""
"""A plugin that adds one byte to the file `calls` for each call of a hook."""


class Trial(NamedTuple):
    """A way to measure some rows."""

    rows: dict[str, str]
    """The name of each row, with its unit."""
    batches: Callable[[Path, Path], Batches]
    """Measures the programs in two folders: those of the earlier and of the current version."""
    is_default: bool = True
    """Whether the trial runs when the command names none."""


def side_by_side(run: Callable[[], Costs]) -> Callable[[Path, Path], Batches]:
    """Make each pair from two runs at the same time. The versions take turns at starting first.

    `run` is called in two new processes, so it must be a function of a module, or a `partial`.
    """

    def batches(earlier: Path, current: Path) -> Batches:
        context = multiprocessing.get_context("fork")
        for step in itertools.cycle((1, -1)):
            with partnership(context.Barrier(2)), context.Pool(2) as pool:
                costs = pool.map(partial(_run_with, run), (earlier, current)[::step], chunksize=1)
            theirs, ours = costs[::step]
            yield [(theirs, ours)]

    return batches


def one_by_one(run: Callable[[], Costs]) -> Callable[[Path, Path], Batches]:
    """Do as `side_by_side` does, but let one run follow the other, and give each all cores."""

    def batches(earlier: Path, current: Path) -> Batches:
        context = multiprocessing.get_context("fork")
        for step in itertools.cycle((1, -1)):
            with context.Pool(1, os.sched_setaffinity, (0, ALL_CORES)) as pool:
                costs = pool.map(partial(_run_with, run), (earlier, current)[::step])
            theirs, ours = costs[::step]
            yield [(theirs, ours)]

    return batches


def _run_with(run: Callable[[], Costs], folder: Path) -> Costs:
    try:
        with installation(folder):
            return run()
    finally:
        withdraw()


def _start() -> Costs:
    start = start_once("serfd")
    return start.cpu, start.memory


def _start_with_plugins() -> Costs:
    with serfd(plugins=HEALTH_AND_TEMPLATE) as agent:
        return 1e3 * agent.cpu(), agent.rss()


def _command() -> Costs:
    with Agent("serfd", "n1") as agent:
        keep_step()
        return [statistics.median(command_cpu("serfd", agent) for _ in range(3))]


def _rpc() -> Costs:
    return stats_cpu("serfd", at_once=1, requests=1000), members_cpu(
        "serfd", size=1000, requests=40
    )


def _delays() -> Costs:
    def pause() -> None:
        """Let the daemons finish the request before, and fall out of step with the other run."""
        time.sleep(random.uniform(0.01, 0.05))

    with agents("serfd", 3) as made:
        keep_step()
        return [
            statistics.median(it for _ in range(DELAY_ROUNDS) for it in times(made, pause))
            for times in (event_times, query_times)
        ]


def _burst() -> Costs:
    with agents("serfd", 3) as made:
        heard = burst(made)
    delivered = sum(BURST * node.share / 100 for node in heard)
    return [1e6 * sum(node.cpu for node in heard) / delivered]


def _subscribers() -> Costs:
    return [fan_out("serfd", count=100, interval=0).cpu]


def _script() -> Costs:
    return [script_cpu("serfd")]


def _plugins() -> Costs:
    queued, whole = plugin_cpu(own_process=False)
    return whole, queued, plugin_cpu(own_process=True)[0], own_process_memory()


def _once() -> Costs:
    return [once_burst(members=6, senders=1, events=200).cpu]


def _once_rates() -> Costs:
    return (
        once_burst(members=6, senders=1, events=400).duration,
        once_burst(members=6, senders=3, events=120).duration,
    )


def _resync() -> Costs:
    """Send each change when the plugin has handled the one before, so that none are merged."""
    with tempfile.TemporaryDirectory() as folder, Crowd(0, 0) as crowd:
        calls, config = Path(folder, "calls"), Path(folder, "serfd.toml")
        Path(folder, "follower.py").write_text(FOLLOWER)
        folders = f'plugin_dirs = ["{folder}"]\nstate_dir = "{folder}"\n'
        config.write_text(f"{UNPROBED}{folders}resync_members = true\n[plugins.follower]")
        with Agent("serfd", "n1", f"-config-file={config}") as agent:

            def cpu_per_member(version: str) -> float:
                keep_step()
                before, count = agent.cpu(), calls.stat().st_size
                for number in range(1, MEMBER_CHANGES + 1):
                    crowd.announce(agent.addr, number, {"version": version})
                    until(lambda size=count + number: calls.stat().st_size >= size, "the hook runs")
                return 1e6 * (agent.cpu() - before) / MEMBER_CHANGES

            until(lambda: calls.exists() and calls.stat().st_size, "the plugin gets its own join")
            return cpu_per_member("1"), cpu_per_member("2")


def _answers() -> Costs:
    dns, http = free_port(), free_port()
    with daemon("n1", answers.config(dns=dns, http=http)) as agent:
        pid = agent.process.pid
        return answers.cost(pid, answers.ask_dns, dns), answers.cost(pid, answers.ask_http, http)


def _checks() -> Costs:
    target = Target()

    def wait_for(checks: int) -> int:
        before = target.checks
        until(lambda: target.checks >= before + checks, f"{checks} checks", every=0.02)
        return target.checks - before

    with checker("serfd", "http", target.port) as agent:
        wait_for(CHECKS * 3 // 2)  # The first result of a check is a new verdict, which costs more.
        keep_step()
        before = agent.cpu()
        done = wait_for(CHECKS)
        return [1e6 * (agent.cpu() - before) / done]


def _catalog() -> Costs:
    """Take the median of the changes: the intake's write of members.json falls into any of them."""
    members, each, ports = 500, 10, range(20_000, 20_010)
    with Crowd(members, each) as crowd, serfd(UNPROBED, files_of([0]), key="") as agent:
        file = agent.folder / "app0"

        def wait_for(text: bytes, count: int) -> None:
            until(lambda: file.exists() and file.read_bytes().count(text) == count, "the file")

        def change(port: int) -> float:
            keep_step()
            before = agent.cpu()
            crowd.change_port(agent.gossip, port)
            wait_for(b":%d" % port, 1)
            return agent.cpu() - before

        keep_step()
        cpu, memory = agent.cpu(), agent.rss()
        crowd.introduce(agent.gossip)
        wait_for(b"server ", each)
        agent.rest()
        known = agent.cpu()
        usual = statistics.median(map(change, ports))
        time.sleep(TRIM_DELAY)  # until the daemon has returned the buffers of that write
        grown = agent.rss() - memory
        return 1e3 * (known - cpu), 2**20 * grown / (members * each), 1e3 * usual


def _resources() -> Costs:
    """Count from when each daemon is ready: the first steps of its leases overlap the join."""
    with closing(Site(RESOURCES)) as site:
        keep_step()
        site.join()
        site.wait_until_held()
        return [1e3 * (site.cpu() - site.start_cpu)]


def _idle(earlier: Path, current: Path) -> Batches:
    """Let a cluster of each version idle at the same time, and pair their daemons.

    Idling takes long to measure, so one run gives a pair for each daemon.
    """
    for order in itertools.cycle(((0, 1), (1, 0))):
        clusters: tuple[list[Rival], list[Rival]] = [], []
        with ExitStack() as stack:
            for side in order * IDLE_SIZE:
                cluster = clusters[side]
                join = f'retry_join = ["{cluster[0].gossip}"]' if cluster else ""
                with installation((earlier, current)[side]):
                    cluster.append(stack.enter_context(serfd(join)))
            time.sleep(SETTLE_SECONDS)
            before = {agent: agent.cpu() for agent in itertools.chain(*clusters)}
            time.sleep(IDLE_SECONDS)
            costs = [
                [(60e3 * (it.cpu() - before[it]) / IDLE_SECONDS, it.rss()) for it in cluster]
                for cluster in clusters
            ]
        yield list(zip(*costs, strict=True))


TRIALS = {
    "start": Trial(
        {"start, CPU": "ms", "bare agent, resident memory": "MiB"}, side_by_side(_start)
    ),
    "start-plugins": Trial(
        {"start with dns, http, template and health, CPU": "ms", "the same, memory": "MiB"},
        side_by_side(_start_with_plugins),
    ),
    "usual-daemon": Trial(
        {"start with a key, a plugin and a script, CPU": "ms", "the same, memory (PSS)": "MiB"},
        side_by_side(usual_start),
    ),
    "ctl": Trial({"`serfctl members`, CPU of the whole process": "ms"}, side_by_side(_command)),
    "rpc": Trial(
        {"`stats`, CPU of the agent": "µs", "`members` of 1,000, CPU of the agent": "µs"},
        side_by_side(_rpc),
    ),
    "intake": Trial(
        {"taking in 5,000 members, CPU": "ms", "the same, memory per member": "B"},
        side_by_side(partial(take_in, "serfd")),
    ),
    "delays": Trial(
        {"event to each of 2 others": "ms", "query, last of 3 answers": "ms"}, side_by_side(_delays)
    ),
    "events": Trial({"1,000 events into 3, CPU per event delivered": "µs"}, side_by_side(_burst)),
    "subscribers": Trial(
        {"events to 100 streams, CPU per record": "µs"}, side_by_side(_subscribers)
    ),
    "script": Trial(
        {"script handler, CPU per event with the script's": "ms"}, side_by_side(_script)
    ),
    "stored-hook": Trial(
        {"a stored event to a hook, CPU": "µs", "the same to a hook in a burst": "µs"},
        side_by_side(partial(stored_event_cpu, "hook")),
    ),
    "stored-script": Trial(
        {"a stored event to a script, CPU": "µs", "the same to a script in a burst": "µs"},
        side_by_side(partial(stored_event_cpu, "script")),
    ),
    "backlog": Trial(
        {"a run while 80 wait, CPU of the agent": "µs", "the same while 8,000 wait": "µs"},
        side_by_side(backlog_cpu),
        is_default=False,
    ),
    "plugins": Trial(
        {
            "an event from RPC to a plugin, CPU": "µs",
            "a queued event to a plugin, CPU": "µs",
            "the same to a plugin in its own process": "µs",
            "memory of a plugin's own process": "MiB",
        },
        side_by_side(_plugins),
    ),
    "once": Trial({"a burst with `once`, CPU of 6 daemons per event": "ms"}, side_by_side(_once)),
    "once-rates": Trial(
        {"`once` among 6, time per event of one sender": "ms", "the same of three senders": "ms"},
        one_by_one(_once_rates),
        is_default=False,
    ),
    "resync": Trial(
        {"a join to a plugin with resync_members, CPU": "µs", "a change of tags to it": "µs"},
        side_by_side(_resync),
    ),
    "answers": Trial(
        {"DNS answer of five instances, CPU": "µs", "the same over HTTP": "µs"},
        side_by_side(_answers),
    ),
    "checks": Trial({"HTTP check, CPU": "µs"}, side_by_side(_checks)),
    "catalog": Trial(
        {
            "taking in 5,000 instances, CPU": "ms",
            "the same, memory per instance": "B",
            "a change among them into a file, CPU": "ms",
        },
        side_by_side(_catalog),
    ),
    "resources": Trial(
        {f"taking {RESOURCES} resources, CPU of 3 daemons": "ms"}, side_by_side(_resources)
    ),
    "idle": Trial(
        {"idle among 8 with dns and http, CPU per minute": "ms", "the same, memory": "MiB"}, _idle
    ),
}
