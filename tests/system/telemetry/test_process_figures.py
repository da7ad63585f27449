"""Memory, threads and garbage collections of this process."""

import gc
import threading

import pytest

from serfd.base.metrics import Metrics
from serfd.system.telemetry.process_figures import GarbagePauses, measure_process


def test_the_figures_of_a_process_are_plausible(metrics: Metrics) -> None:
    measure_process(metrics)
    gauges = metrics.gauges
    assert gauges["runtime.num_goroutines"] == threading.active_count()
    assert 1 << 20 < gauges["runtime.alloc_bytes"] < gauges["runtime.sys_bytes"] < 1 << 34
    assert gauges["runtime.heap_objects"] > 10_000
    assert gauges["runtime.total_gc_runs"] == sum(each["collections"] for each in gc.get_stats())


@pytest.mark.slow
def test_each_pause_is_returned_once_and_counts_in_the_total() -> None:
    pauses = GarbagePauses()
    pauses.start()
    gc.collect()
    pauses.stop()
    gc.collect()
    taken = pauses.take()
    assert len(taken) >= 1
    assert sum(taken) == pauses.total > 0
    assert pauses.take() == []
