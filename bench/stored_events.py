"""The CPU time of a stored user event, with that of its hook or script, for trials.py."""

import time
from pathlib import Path
from tempfile import TemporaryDirectory

from cluster import until
from default_path import PAYLOAD, Receiver, receiver
from partner import keep_step

SINGLE_EVENTS = 60
BURSTS = {"hook": 3000, "script": 300}
RUNS = 60
"""The runs that are measured at the front of a backlog."""


def stored_event_cpu(kind: str) -> tuple[float, float]:
    """Return the µs of an event that finds the daemon idle, and of one in a burst."""
    with receiver(kind) as target:
        target.handle(20)
        before = _cpu_at_rest(target)
        for _ in range(SINGLE_EVENTS):
            target.handle(1)
            time.sleep(0.1)  # no condition: the syncs have a rate limit
        between = _cpu_at_rest(target)
        target.handle(BURSTS[kind])
        after = _cpu_at_rest(target)
    return 1e6 * (between - before) / SINGLE_EVENTS, 1e6 * (after - between) / BURSTS[kind]


def backlog_cpu() -> list[float]:
    """Return the daemon's own µs for a script's run while 80 events wait, and while 8,000 do."""
    return [_run_in_backlog(size) for size in (80, 8000)]


def _run_in_backlog(size: int) -> float:
    with TemporaryDirectory() as folder:
        go = Path(folder, "go")
        hold = f"-event-handler=user:hold=until [ -e {go} ]; do sleep 0.1; done"
        with receiver("script", hold) as target:
            target.agent.client.event("hold", b"", coalesce=False)
            for _ in range(size):
                target.agent.client.event("load", PAYLOAD, coalesce=False)
            _cpu_at_rest(target)
            go.touch()
            samples = []
            for count in 5, 5 + RUNS:
                until(lambda least=count: target.handled >= least, "the scripts run", every=0.002)
                samples.append((target.handled, target.agent.cpu()))
    (first, before), (last, after) = samples
    return 1e6 * (after - before) / (last - first)


def _cpu_at_rest(target: Receiver) -> float:
    time.sleep(1.5)  # no condition: the last script ends, and the last write is synced
    keep_step()
    return target.cpu()
