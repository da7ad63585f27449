"""Measures how soon `serfctl event -wait` answers: `make bench BENCH=event_wait`.

Ten real daemons have the handler `true`, and the time is that of the whole serfctl process. Among
100 simulated daemons, the hook takes between 1 and 60 s, and the virtual time counts from the end
of the last call.
"""

import subprocess
import time
from math import inf
from random import Random

from cluster import TABLE_HEAD, agents, row, tool

from tests.plugin_host.stories.fleet import Fleet
from tests.plugin_host.stories.record import Setup

RUNS = 10
SEEDS = 5
SETTLE_SECONDS = 2
"""Seconds between two events, so that no event is coalesced with the one before."""


def real_daemons() -> None:
    with agents("serfd", 10, "-event-handler=user:deploy=true") as cluster:
        command = [tool("serfd"), "event", f"-rpc-addr={cluster[0].rpc}", "-wait"]
        for coalesce, goal in (("false", "≤ 1 s"), ("true", "")):
            seconds = [
                seconds_of([*command, f"-coalesce={coalesce}", "deploy"]) for _ in range(RUNS)
            ]
            row(f"10 daemons, -coalesce={coalesce}", None, seconds, "s", goal)


def seconds_of(command: list[str]) -> float:
    time.sleep(SETTLE_SECONDS)
    began = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


def simulated_delay(seed: int) -> float:
    """Return the virtual seconds from the last handler's end to the answer."""
    setup = Setup(size=100, once=False, durable=False, hook_time=Random(seed).uniform(1, 60))
    with Fleet(setup, seed) as fleet:
        wait = fleet.send_and_wait("n1", "deploy", coalesces=True, timeout=600)
        while wait.ended == inf:
            fleet.run(1)
        assert (wait.result, len(wait.event.calls)) == ("succeeded", setup.size)
        return wait.ended - max(call.ended for call in wait.event.calls)


if __name__ == "__main__":
    print(TABLE_HEAD)
    real_daemons()
    delays = [simulated_delay(seed) for seed in range(1, SEEDS + 1)]
    row("100 simulated daemons, after the last handler", None, delays, "s", "≤ 3 s")
