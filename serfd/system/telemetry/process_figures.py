"""Figures of this process, under the names that Serf's agent uses for those of Go's runtime."""

import gc
import os
import sys
import threading
import time
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from serfd.base.metrics import Metrics

_STATM = Path("/proc/self/statm")
_PAGE_SIZE = os.sysconf("SC_PAGE_SIZE")
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "i686": "386"}
"""Go's names, which Serf's `stats` returns."""
_MACHINE = os.uname().machine
_SYSTEM = {
    "os": sys.platform,
    "arch": _ARCHITECTURES.get(_MACHINE, _MACHINE),
    "version": f"python{sys.version.split()[0]}",
    "max_procs": "1",
    "cpu_count": str(os.cpu_count() or 1),
}
"""What `runtime_stats` returns and never changes."""


def runtime_stats() -> dict[str, str]:
    """Return the section `runtime` of Serf's `stats` (spec/rpc 5)."""
    return {**_SYSTEM, "goroutines": str(threading.active_count())}


def measure_process(metrics: Metrics) -> None:
    """Set the gauges of memory, threads and garbage collections.

    Also set each gauge for which `metrics.sources` has a function that reads its value.
    """
    for name, source in metrics.sources.items():
        metrics.gauge(name, source())
    _, resident, shared = map(int, _STATM.read_text().split()[:3])
    metrics.gauge("runtime.num_goroutines", threading.active_count())
    metrics.gauge("runtime.alloc_bytes", (resident - shared) * _PAGE_SIZE)
    metrics.gauge("runtime.sys_bytes", resident * _PAGE_SIZE)
    metrics.gauge("runtime.heap_objects", sys.getallocatedblocks())
    metrics.gauge(
        "runtime.total_gc_runs", sum(generation["collections"] for generation in gc.get_stats())
    )


class GarbagePauses(Struct, eq=False):
    """How long Python's garbage collections take; they stop all threads."""

    total: int = 0
    """Nanoseconds of all collections since `start`."""
    _started_at: int = 0
    _new: list[int] = []

    def start(self) -> None:
        """Start measuring."""
        gc.callbacks.append(self._collecting)

    def stop(self) -> None:
        """Stop measuring."""
        if self._collecting in gc.callbacks:
            gc.callbacks.remove(self._collecting)

    def take(self) -> list[int]:
        """Nanoseconds of each collection since the last call."""
        new, self._new = self._new, []
        return new

    def _collecting(self, phase: str, info: Mapping[str, int]) -> None:
        # Called in any thread, so it touches nothing but this object's own state.
        if phase == "start":
            self._started_at = time.perf_counter_ns()
        else:
            took = time.perf_counter_ns() - self._started_at
            self.total += took
            self._new.append(took)
