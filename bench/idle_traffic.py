"""Compares the traffic of an idle cluster with an earlier release's: `idle_traffic.py BIN`.

BIN is the folder with the earlier release's `serfd`. The clusters run one after the other, in a
network that has only loopback, and every packet on that interface counts.
"""

import argparse
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from cluster import BIN, TABLE_HEAD, installation, row
from rivals import isolate, serfd

SIZE = 8
RUNS = 3
SETTLE_SECONDS = 40
"""Longer than the 30 s in which a new member examines its network."""
IDLE_SECONDS = 120
"""A multiple of the 30 s between two state exchanges, so that each run counts equally many."""


class Traffic(NamedTuple):
    size: float
    """In bytes."""
    packets: float


def loopback_traffic() -> Traffic:
    """Return all that loopback has carried so far."""
    lines = Path("/proc/net/dev").read_text().splitlines()
    loopback = next(line for line in lines if line.lstrip().startswith("lo:"))
    size, packets = loopback.partition(":")[2].split()[:2]
    return Traffic(int(size), int(packets))


def idle_traffic(folder: Path) -> Traffic:
    """Return what a daemon of the installation in `folder` sends in an idle minute."""
    with installation(folder), ExitStack() as stack:
        seed = stack.enter_context(serfd())
        for _ in range(SIZE - 1):
            stack.enter_context(serfd(f'retry_join = ["{seed.gossip}"]'))
        time.sleep(SETTLE_SECONDS)
        before = loopback_traffic()
        time.sleep(IDLE_SECONDS)
        after = loopback_traffic()
    minutes = SIZE * IDLE_SECONDS / 60
    return Traffic((after.size - before.size) / minutes, (after.packets - before.packets) / minutes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("earlier", metavar="BIN", type=lambda text: Path(text).absolute())
    earlier_folder = parser.parse_args().earlier
    isolate()
    earlier = []
    current = []
    for _ in range(RUNS):
        earlier.append(idle_traffic(earlier_folder))
        current.append(idle_traffic(BIN))
    print(TABLE_HEAD.replace("| serf | serfd |", "| earlier | current |"))
    what = f"idle among {SIZE}, sent per daemon and minute"
    row(what, [run.size for run in earlier], [run.size for run in current], "B", "≤ 1.01")
    packets = [run.packets for run in earlier], [run.packets for run in current]
    row("the same, packets", *packets, "", "≤ 1.01")


if __name__ == "__main__":
    main()
