"""What plugins' processes cost beside an earlier release: `python bench/plugin_processes.py BIN`.

BIN is the folder with that release's `serfd` and `serfctl`.
Each figure covers the daemon and all its processes. The exit status is 1 if one is too high.
"""

import argparse
import ctypes
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster import BIN, Agent, installation, until

PLUGIN = """
from serfd.hooks import hookimpl

@hookimpl
def member_join(members, agent):
    agent.logger.info("%d have joined", len(members))
"""
FIGURES = (
    "ten plugins: CPU time of a start, ms",
    "ten plugins: CPU time of `--check`, ms",
    "ten plugins: CPU time of a reload of all, ms",
    "ten plugins: memory (PSS), MiB",
    "one plugin: CPU time of a start, ms",
    "one plugin: memory (PSS), MiB",
    "one plugin: idle CPU time, ms per minute",
)
"""In the order in which `measure` yields them."""
RATIO_MAX = 1.05
SET_SUBREAPER = 36
"""An option of prctl(2)."""


def measure(programs: Path, idle: float) -> Iterator[float]:
    """Yield the figures of the installation whose `serfd` is in `programs`."""
    with installation(programs), configuration(10) as config:
        yield 1000 * cpu_until_end(lambda: start_and_kill(config))
        check = [programs / "serfd", "--check", f"--config-file={config}"]
        yield 1000 * cpu_until_end(lambda: subprocess.run(check, check=True, capture_output=True))
        with running(config) as agent:
            memory = pss(agent)
            for file in config.parent.glob("plugins.d/*.py"):
                file.write_text(f"{PLUGIN}# edited")
            old = set(processes(agent)[1:])
            before = cpu_so_far(agent)
            agent.client.call("reload", None)
            assert len(old - set(processes(agent))) == 10, "the reload has kept a plugin"
            yield 1000 * (cpu_so_far(agent) - before)
        yield memory
    with installation(programs), configuration(1) as config:
        yield 1000 * cpu_until_end(lambda: start_and_kill(config))
        with running(config) as agent:
            time.sleep(2)  # the timers of the start
            yield pss(agent)
            before = cpu_so_far(agent)
            time.sleep(idle)
            yield 1000 * (cpu_so_far(agent) - before) * 60 / idle


@contextmanager
def configuration(plugins: int) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "plugins.d").mkdir(0o755)
        for number in range(plugins):
            Path(folder, f"plugins.d/p{number}.py").write_text(PLUGIN)
        config = Path(folder, "serfd.toml")
        config.write_text('drop_in_dir = "plugins.d"\n')
        yield config


@contextmanager
def running(config: Path) -> Iterator[Agent]:
    """Start an agent, and wait until each plugin has handled its first event."""
    with Agent("serfd", "n1", f"-config-file={config}") as agent:
        until(lambda: all(plugin["Calls"] for plugin in agent.client.plugins()), "the plugins run")
        try:
            yield agent
        finally:
            agent.process.kill()  # its stop is not measured
            agent.process.wait()


def start_and_kill(config: Path) -> None:
    with running(config):
        pass


def cpu_until_end(run: Callable[[], object]) -> float:
    """Return the CPU seconds of all processes that `run` starts, including their orphans."""
    before = reaped_cpu()
    run()
    return reaped_cpu() - before


def reaped_cpu() -> float:
    with suppress(ChildProcessError):
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def processes(agent: Agent) -> list[int]:
    lists = Path(f"/proc/{agent.process.pid}/task").glob("*/children")
    return [agent.process.pid, *(int(pid) for file in lists for pid in file.read_text().split())]


def cpu_so_far(agent: Agent) -> float:
    files = (file for pid in processes(agent) for file in Path(f"/proc/{pid}").glob("task/*"))
    nanoseconds = sum(int((task / "schedstat").read_text().split()[0]) for task in files)
    return nanoseconds / 1e9 + agent.children_cpu()


def pss(agent: Agent) -> float:
    texts = (Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in processes(agent))
    return sum(int(text.partition("\nPss:")[2].split()[0]) for text in texts) / 1024


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("earlier", metavar="BIN", type=lambda text: Path(text).absolute())
    parser.add_argument("--pairs", type=int, default=7, help="pairs of runs (default: 7)")
    parser.add_argument("--idle", type=float, default=20, help="idle seconds (default: 20)")
    given = parser.parse_args()
    os.chdir(tempfile.gettempdir())
    ctypes.CDLL(None).prctl(SET_SUBREAPER, 1, 0, 0, 0)
    runs: dict[Path, list[list[float]]] = {given.earlier: [], BIN: []}
    with tempfile.TemporaryDirectory() as bytecode:
        # An installation without bytecode would compile serfd in each process.
        os.environ["PYTHONPYCACHEPREFIX"] = bytecode
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        for programs in runs:
            list(measure(programs, idle=0.1))
        for pair in range(given.pairs):
            for programs in reversed(runs) if pair % 2 else runs:
                runs[programs].append(list(measure(programs, given.idle)))
    print("| what | earlier | current | ratio (range) | goal |\n|---|---:|---:|---:|---:|")
    has_missed = False
    for index, what in enumerate(FIGURES):
        earlier = [run[index] for run in runs[given.earlier]]
        current = [run[index] for run in runs[BIN]]
        ratios = [new / old for old, new in zip(earlier, current, strict=True)]
        ratio = statistics.median(ratios)
        has_missed |= ratio > RATIO_MAX
        print(
            f"| {what} | {statistics.median(earlier):.0f} | {statistics.median(current):.0f} "
            f"| {ratio:.2f} ({min(ratios):.2f}–{max(ratios):.2f}) | ≤ {RATIO_MAX} |"
        )
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
