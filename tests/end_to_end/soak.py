"""Run a cluster of real daemons for a long time, and check that none of them grows.

    make soak MINUTES=120

Instances, tags and members come and go all the time, while deploys, reloads, readers, events,
queries and key rotations continue. The members that stay are measured. All run on loopback.
"""

import argparse
import csv
import os
import random
import re
import shutil
import signal
import statistics
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from scripts.line_plot import Curve, plot
from serfd.client.errors import RpcError
from tests.end_to_end.churn import Intervals, Receiver, Site
from tests.end_to_end.processes import AgentProcess, Agents

SAMPLE_INTERVAL = 10.0
WINDOW = 1 / 24
"""Share of the run whose samples are combined into one figure: five minutes of two hours."""

RESIDENT_MAX = 70 << 20
"""Bytes of resident memory that a daemon may have at the end."""
GROWTH_MAX = 1 << 20
"""A daemon's resident memory must grow by fewer bytes than this in the second half of the run."""
DESCRIPTORS_MAX = 2
"""How many more descriptors a daemon may have in the end: clients and exchanges come and go."""
THREADS_MAX = 2
"""How many more threads a daemon may have in the end. A pool keeps as many threads as it has ever
needed at once, so a rare overlap of calls adds one. A thread lost at each reload would add 18."""
DONE_MIN = 0.8
"""Share of each planned action that must succeed. On a busy machine some fail or come too late."""

EXPECTED = re.compile(
    r"State exchange with \S+ failed|Refuting|no CPU time|blocked the daemon"
    r"|Failed to (re-)?join|error joining"
    r"|is critical: no report for|no member is selected|have not renewed the lease"
    r"|Cannot fetch the services of"
)
"""Warnings that are explained by the churn, by the start, or by a busy machine."""
FAULTS_SHOWN = 40
UNEXPECTED = re.compile(r"\[(WARN|ERR)\]|Traceback")


class Sample(NamedTuple):
    """What a daemon uses at one moment."""

    seconds: float
    """Since the start of the run."""
    name: str
    rss: int
    """Resident memory in bytes."""
    anonymous: int
    """The part of it that belongs to no file."""
    descriptors: int
    threads: int
    cpu: float
    """Seconds of CPU since the daemon started."""


def measure(agent: AgentProcess, seconds: float) -> Sample:
    proc = Path(f"/proc/{agent.pid}")
    sizes = {
        line.split()[0]: int(line.split()[1]) * 1024
        for line in (proc / "smaps_rollup").read_text().splitlines()[1:]
    }
    tasks = list((proc / "task").iterdir())
    ran = sum(int((task / "schedstat").read_text().split()[0]) for task in tasks)
    descriptors = len(list((proc / "fd").iterdir()))
    return Sample(
        seconds, agent.name, sizes["Rss:"], sizes["Anonymous:"], descriptors, len(tasks), ran / 1e9
    )


def without_reclaim(samples: Sequence[Sample]) -> Iterator[Sample]:
    """Yield one daemon's samples as if the kernel had never taken pages of files back from it.

    The kernel does that when it sees fit, and so would hide as much growth.
    """
    of_files = 0
    for each in samples:
        of_files = max(of_files, each.rss - each.anonymous)
        yield each._replace(rss=each.anonymous + of_files)


class Activity(threading.Thread):
    """Repeats some actions, each at its interval. It makes up for delays, and counts failures."""

    def __init__(self, intervals: Intervals, seconds: float, speed: float) -> None:
        super().__init__(daemon=True)
        self._intervals = {action: interval / speed for action, interval in intervals.items()}
        self._seconds = seconds
        self._done: Counter[str] = Counter()

    def run(self) -> None:
        start = time.monotonic()
        # The first turns are spread, so that actions with equal intervals do not coincide.
        due = {
            action: interval * place / len(self._intervals)
            for place, (action, interval) in enumerate(self._intervals.items(), 1)
        }
        while True:
            action, now = min(due, key=due.__getitem__), time.monotonic() - start
            if max(now, due[action]) > self._seconds:
                return
            time.sleep(max(0.0, due[action] - now))
            due[action] += self._intervals[action]
            try:
                action()
                self._done[action.__name__] += 1
            except Exception as error:  # noqa: BLE001 - a late answer must not end the run
                print(f"{now:.0f} s: {action.__name__} failed: {error!r:.600}", flush=True)

    def counts(self) -> Iterator[tuple[str, int, int]]:
        """Yield each action's name, how often it has succeeded, and how often it was planned."""
        for action, interval in self._intervals.items():
            yield action.__name__, self._done[action.__name__], int(self._seconds / interval)


def sample(agents: Sequence[AgentProcess], seconds: float, path: Path) -> list[Sample]:
    """Measure daemons at regular intervals for this long, and write each sample at once as CSV."""
    samples: list[Sample] = []
    start = time.monotonic()
    with path.open("w", buffering=1) as file:
        writer = csv.writer(file)
        writer.writerow(Sample._fields)
        while (now := time.monotonic() - start) < seconds:
            for agent in agents:
                assert agent.is_running, f"{agent.name} has ended"
                with suppress(FileNotFoundError, ProcessLookupError):  # a thread has just ended
                    samples.append(measure(agent, round(now, 1)))
                    writer.writerow(samples[-1])
            time.sleep(SAMPLE_INTERVAL)
    return samples


def run(folder: Path, seconds: float, seed: int, speed: float) -> tuple[list[Sample], list[str]]:
    """Run a cluster for this long; return the samples and what is wrong in the end."""
    agents = Agents(folder)
    faults = []
    try:
        site = Site(agents, folder, seed)
        site.fill()
        activities = [Activity(each, seconds, speed) for each in site.activities()]
        for activity in activities:
            activity.start()
        print(f"the churn begins at {time.strftime('%X')}", flush=True)
        samples = sample(site.staying + site.encrypted, seconds, folder / "samples.csv")
        for activity in activities:
            activity.join()
            for name, done, planned in activity.counts():
                print(line := f"{name}: {done} times, {planned} planned")
                faults += [line] if done < DONE_MIN * planned else []
        print(f"posts of the webhooks: {Receiver.posts}", flush=True)
        try:
            site.settle()
            site.await_forgetting()
        except (AssertionError, RpcError) as error:
            faults.append(str(error))
    finally:
        for agent in agents.all:
            if agent.is_running:
                agent.kill()
    for agent in agents.all:
        faults += [
            f"{agent.name}: {line}"
            for line in agent.log().splitlines()
            if UNEXPECTED.search(line) and not EXPECTED.search(line)
        ]
    return samples, faults


class Use(NamedTuple):
    """What a daemon used. Each pair has the medians before the middle and before the end."""

    name: str
    rss: tuple[float, float]
    """Bytes."""
    peak: int
    """The most bytes of resident memory in any sample."""
    descriptors: tuple[float, float]
    threads: tuple[float, float]
    cpu: float
    """Share of a core."""

    @property
    def growth(self) -> float:
        """Bytes by which the resident memory has grown in the second half of the run."""
        return self.rss[1] - self.rss[0]

    def faults(self) -> Iterator[str]:
        """Yield a line for everything that is too large, or grew."""
        if self.rss[1] > RESIDENT_MAX:
            yield f"{self.name}: has {self.rss[1] / 2**20:.1f} MiB in the end"
        if self.growth >= GROWTH_MAX:
            yield f"{self.name}: grew by {self.growth / 2**20:.1f} MiB in the second half"
        if self.descriptors[1] > self.descriptors[0] + DESCRIPTORS_MAX:
            yield f"{self.name}: descriptors grew from {self.descriptors}"
        if self.threads[1] > self.threads[0] + THREADS_MAX:
            yield f"{self.name}: threads grew from {self.threads}"


def use_of(samples: Sequence[Sample]) -> Use:
    """Evaluate the samples of one daemon."""
    count, first, last = max(1, int(WINDOW * len(samples))), samples[0], samples[-1]
    windows = samples[: len(samples) // 2][-count:], samples[-count:]

    def medians(what: str) -> tuple[float, float]:
        middle, end = (statistics.median(getattr(it, what) for it in each) for each in windows)
        return middle, end

    peak = max(each.rss for each in samples)
    cpu = (last.cpu - first.cpu) / (last.seconds - first.seconds)
    return Use(first.name, medians("rss"), peak, medians("descriptors"), medians("threads"), cpu)


def table(found: Sequence[Use]) -> Iterator[str]:
    """Yield a line of Markdown for each daemon."""
    yield "| daemon | at half time | at the end | growth | peak | descriptors | threads | CPU |"
    yield "|---|---:|---:|---:|---:|---:|---:|---:|"
    for use in found:
        sizes = [f"{size / 2**20:.2f} MiB" for size in (*use.rss, use.growth, use.peak)]
        counts = [f"{a:g} → {b:g}" for a, b in (use.descriptors, use.threads)]
        yield f"| {' | '.join([use.name, *sizes, *counts])} | {use.cpu:.1%} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120.0)
    parser.add_argument("--speed", type=float, default=1.0, help="multiplies all rates")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument("--folder", type=Path, default=Path("build/soak"))
    arguments = parser.parse_args()
    folder: Path = arguments.folder.resolve()
    os.umask(0o077)  # the daemons warn of secrets that others can read
    folder.mkdir(parents=True, exist_ok=True)
    for old in [it for kind in ("stays", "changes", "keyed") for it in folder.glob(f"{kind}-*")]:
        if old.is_dir():
            shutil.rmtree(old)
        else:
            old.unlink()
    print(f"seed {arguments.seed}; logs and samples: {folder}", flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    samples, faults = run(folder, arguments.minutes * 60, arguments.seed, arguments.speed)
    names = dict.fromkeys(each.name for each in samples)
    by_name = {
        name: list(without_reclaim([it for it in samples if it.name == name])) for name in names
    }
    curves = [
        Curve(name, [(each.seconds / 60, each.rss / 2**20) for each in own])
        for name, own in by_name.items()
    ]
    title = "MiB of resident memory of each daemon"
    (folder / "soak.svg").write_text(plot(curves, x="minutes", y=title))
    found = list(map(use_of, by_name.values()))
    print("\n".join(table(found)))
    faults = [fault for use in found for fault in use.faults()] + faults
    sys.exit("\n".join(["", "FAULTS", *faults[:FAULTS_SHOWN]]) if faults else 0)


if __name__ == "__main__":
    main()
