"""The cluster itself: the same seed gives the same run; time, quiet, and checks that fail."""

import os
import subprocess
import sys

import pytest

from serfd.sim.cluster import Cluster
from serfd.sim.record import CheckFailed
from tests.sim.clusters import make

ONE_RUN = """
import logging
from serfd.sim.seeded_run import play
logging.disable()
print(play(16, nodes=8, seconds=30.0).cluster.trace)
"""


def busy_run(seed: int) -> Cluster:
    cluster = make(8, seed, loss=0.05)
    with cluster.partition({"n1", "n2"}):
        cluster.run(seconds=15)
    cluster.restart("n3")
    cluster.run(seconds=15)
    return cluster


@pytest.mark.slow
def test_the_same_seed_gives_the_same_trace_and_another_seed_another() -> None:
    first, second, other = busy_run(7), busy_run(7), busy_run(8)
    assert (first.trace, first.packets) == (second.trace, second.packets)
    assert list(first.history) == list(second.history)
    assert first.trace != other.trace


@pytest.mark.slow
def test_processes_with_different_string_hashes_agree_on_the_trace() -> None:
    traces = {
        subprocess.run(
            [sys.executable, "-c", ONE_RUN],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(traces) == 1
    assert len(traces.pop().strip()) == 16


@pytest.mark.slow
def test_an_idle_cluster_suspects_no_member_and_comes_to_rest() -> None:
    cluster = make(10, 4)
    cluster.run(seconds=cluster.convergence_bound + 10)
    assert cluster.quiet_for > cluster.convergence_bound
    assert cluster.disagreement is None
    assert cluster.unrest is None
    assert cluster.happened("suspects") == []


def test_a_cluster_is_not_quiet_during_a_pause_or_a_disturbance_and_from_their_end_on() -> None:
    cluster = make(3, 1)
    cluster.run(seconds=10)
    assert cluster.quiet_for >= 10
    cluster.pause("n1", 1.0)
    cluster.run(seconds=0.5)
    assert cluster.quiet_for == 0
    cluster.run(seconds=1.5)
    assert cluster.quiet_for == pytest.approx(1.0)
    with cluster.lossy(0.1):
        cluster.run(seconds=1)
        assert cluster.quiet_for == 0
    cluster.run(seconds=1)
    assert cluster.quiet_for == pytest.approx(1.0)
    cluster.user_event("n1", "deploy")
    assert cluster.quiet_for == 0


def test_a_condition_that_is_not_met_in_time_ends_the_run_with_the_reason() -> None:
    cluster = make(3, 1)
    cluster.update_tags("n1", {"a": "b"})
    with pytest.raises(CheckFailed, match="the condition is not true after 0 s: for n"):
        cluster.run_until(lambda: False, limit=0.0, every=0.0001)


def test_time_can_pass_without_checks() -> None:
    cluster = make(2, 1)
    cluster.processes["n1"].suspects = ("n0",)
    cluster.record.note("n1", "suspects", "n0")
    cluster.pass_time(1)
    with pytest.raises(CheckFailed, match="n1 suspects n0, though nothing was wrong"):
        cluster.run(seconds=1)


def test_events_that_wait_to_be_coalesced_are_unrest() -> None:
    cluster = make(3, 1)
    cluster.user_event("n1", "deploy", coalesce=True)
    cluster.run(seconds=0.5)
    assert cluster.unrest == "n0 still holds back events in order to coalesce them"
    cluster.run(seconds=3)
    assert cluster.unrest is None
