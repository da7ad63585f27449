"""How soon daemons that share one core are calm after an overload: `python bench/overload.py`.

Each run starts a new cluster like that of racks.py, and lets endless loops take its core for 20 s.
Use an idle machine with at least two cores, and a size at which the idle cluster needs about 40 %
of its core. The exit status is 1 unless the current serfd is calm within 30 s in every run.
"""

import argparse
import base64
import math
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from cluster import BIN, Agent, Streams, installation, say
from racks import OBSERVERS, SERFD

LOOPS = 16
OVERLOAD_TIME = 20
"""Seconds for which the endless loops run."""
PERIOD = 5
"""Seconds that are judged together."""
CALM_PERIODS = 3
"""Quiet periods in a row, from the first of which the cluster counts as calm."""
LOAD_MAX = 0.8
"""The share of its core that the cluster may use in a quiet period."""
GOAL, WAIT_MAX = 30, 60
"""Seconds after which the cluster should be calm, and after which a run gives up."""


class Recovery(NamedTuple):
    """How a cluster has become calm."""

    seconds: float
    """Infinite if it has not within `WAIT_MAX`."""
    load: float
    """The share of its core that the cluster has used in the last period."""
    failures: int
    """How often the observers have listed a member as failed meanwhile."""


def wait_for_calm(daemons: list[Agent], streams: Streams) -> Recovery:
    """Wait until the load is low, and the observers list all members and see none of them fail."""

    def failures() -> int:
        return sum(len(record.body["Members"]) for told in streams.told for record in list(told))

    def lists_all(observer: Agent) -> bool:
        return observer.count() == len(daemons) and not observer.count("failed")

    began = unquiet_until = time.monotonic()
    earlier_failures, quiet_periods = failures(), 0
    while quiet_periods < CALM_PERIODS and unquiet_until < began + WAIT_MAX:
        since, cpu, failed = time.monotonic(), sum(map(Agent.cpu, daemons)), failures()
        time.sleep(PERIOD)
        load = (sum(map(Agent.cpu, daemons)) - cpu) / (time.monotonic() - since)
        say(f"  {since - began:3.0f} s: {load:.0%} of the core, {failures() - failed} failures")
        if load < LOAD_MAX and failures() == failed and all(map(lists_all, daemons[:OBSERVERS])):
            quiet_periods += 1
        else:
            quiet_periods, unquiet_until = 0, time.monotonic()
    seconds = unquiet_until - began if quiet_periods else math.inf
    return Recovery(seconds, load, failures() - earlier_failures)


def confine(daemon: Agent, core: int) -> None:
    """Move all threads of a daemon to the core, with the lowest priority."""
    for task in Path(f"/proc/{daemon.process.pid}/task").iterdir():
        os.sched_setaffinity(int(task.name), {core})
        os.setpriority(os.PRIO_PROCESS, int(task.name), 19)
    # Where the kernel schedules by session, each daemon is a group with a priority of its own.
    if (group := Path(f"/proc/{daemon.process.pid}/autogroup")).exists():
        group.write_text("19")


def take_core(core: int) -> None:
    """Run endless loops on the core. Each ends by its own timeout, even if this process dies."""
    command = ["timeout", str(OVERLOAD_TIME), "taskset", "--cpu-list", str(core)]
    command += ["sh", "-c", "while true; do true; done"]
    for loop in [subprocess.Popen(command, start_new_session=True) for _ in range(LOOPS)]:
        loop.wait()


def run(size: int, core: int) -> tuple[float, Recovery]:
    """Return the share of the core that a new cluster needs when idle, and how it recovers."""
    with ExitStack() as stack:
        config = stack.enter_context(tempfile.NamedTemporaryFile("w", suffix=".toml"))
        key = base64.b64encode(os.urandom(32)).decode()
        print(f'{SERFD}encrypt_key = "{key}"', file=config, flush=True)
        daemons: list[Agent] = []
        for number in range(size):
            daemon = Agent("serfd", f"n{number}", f"-config-file={config.name}")
            daemons.append(stack.enter_context(daemon))
            daemon.join(daemons[0])
            confine(daemon, core)
        streams = stack.enter_context(Streams(daemons[:OBSERVERS], "member-failed"))
        idle = wait_for_calm(daemons, streams)
        if idle.seconds == math.inf:
            sys.exit(f"{size} daemons are not calm even without an overload: lower --size")
        say("  taking the core away")
        take_core(core)
        return idle.load, wait_for_calm(daemons, streams)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=90, help="daemons (default: 90)")
    parser.add_argument("--runs", type=int, default=5, help="clusters (default: 5)")
    parser.add_argument(
        "--earlier", metavar="BIN", type=Path, help="begin with a run of the serfd in this folder"
    )
    given = parser.parse_args()
    cores = os.sched_getaffinity(0)
    if len(cores) < 2 or os.geteuid():
        parser.error("this needs root, and a second core from which to watch the daemons")
    os.sched_setaffinity(0, cores - {max(cores)})
    versions = [("earlier", given.earlier.absolute())] if given.earlier else []
    versions += [("current", BIN)] * given.runs
    os.chdir(tempfile.gettempdir())
    print("| serfd | idle load | calm after | false failures |\n|---|---:|---:|---:|", flush=True)
    is_met = True
    for version, folder in versions:
        with installation(folder):
            load, (seconds, _, failures) = run(given.size, max(cores))
        calm = f"{seconds:.0f} s" if seconds < math.inf else f"not within {WAIT_MAX} s"
        print(f"| {version} | {load:.0%} | {calm} | {failures} |", flush=True)
        is_met &= version == "earlier" or seconds <= GOAL
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
