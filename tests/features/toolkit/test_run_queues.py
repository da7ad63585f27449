"""`serfd.hooks.RunQueues`; the plugin `script` tests it with events and settings."""

import logging
import re

import pytest
from twisted.internet.defer import Deferred

from serfd.features.toolkit.run_queues import QueuedRun, RunLimits, RunQueues

LOG = logging.getLogger("serfd.plugins.test")


class Runs:
    """Queues whose runs end when the test says so."""

    def __init__(self, *limits: int) -> None:
        self.queues = RunQueues(self._run, RunLimits(*limits), LOG)
        self.started: dict[str, Deferred[None]] = {}

    async def _run(self, run: QueuedRun) -> None:
        self.started[run.label] = Deferred()
        await self.started[run.label]

    def put(self, *names: str) -> None:
        """Put the runs of one event: `a1` goes to the queue `a`."""
        runs: list[QueuedRun] = []
        for name in names:
            before = runs[-1] if runs else None
            runs.append(QueuedRun(queue=name[0], label=name, before=before))
        self.queues.put(runs)

    def end(self, name: str) -> None:
        self.started.pop(name).callback(None)


def test_the_runs_of_one_queue_start_in_order_and_those_of_others_beside_them() -> None:
    runs = Runs(1, 9, 9)
    for name in ("a1", "a2", "b1"):
        runs.put(name)
    assert list(runs.started) == ["a1", "b1"]
    runs.end("a1")
    assert list(runs.started) == ["b1", "a2"]
    assert (runs.queues.running, runs.queues.waiting) == (2, 0)


def test_the_runs_of_one_event_start_one_after_the_other() -> None:
    runs = Runs(1, 9, 9)
    runs.put("a1", "b1")
    runs.put("b2")
    assert list(runs.started) == ["a1"]
    runs.end("a1")
    runs.end("b1")
    assert list(runs.started) == ["b2"]


def test_no_more_runs_than_the_limit_are_in_progress() -> None:
    runs = Runs(2, 3, 9)
    for name in ("a1", "a2", "a3", "b1", "b2"):
        runs.put(name)
    assert list(runs.started) == ["a1", "a2", "b1"]
    runs.end("b1")
    assert list(runs.started) == ["a1", "a2", "b2"]


def test_the_oldest_waiting_run_is_dropped_and_the_loss_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    runs = Runs(1, 9, 3)
    for number in range(1, 7):
        runs.put(f"a{number}")
    for name in ("a1", "a4", "a5", "a6"):
        runs.end(name)
    assert runs.started == {}
    # One warning when the loss begins, with the limit, and one with the total when it has ended.
    assert [(each.levelno, re.findall(r"\b\d+\b", each.message)) for each in caplog.records] == [
        (logging.WARNING, ["3"]),
        (logging.WARNING, ["2"]),
    ]


def test_a_run_that_fails_is_logged_and_the_next_one_starts(
    caplog: pytest.LogCaptureFixture,
) -> None:
    runs = Runs(1, 9, 9)
    runs.put("a1")
    runs.put("a2")
    runs.started.pop("a1").errback(LookupError("nothing"))
    assert list(runs.started) == ["a2"]
    assert caplog.messages == ["Running a1 failed"]


def test_all_started_fires_when_no_run_waits() -> None:
    runs = Runs(1, 9, 9)
    runs.put("a1")
    assert runs.queues.all_started().called
    runs.put("a2")
    started = runs.queues.all_started()
    assert not started.called
    runs.end("a1")
    assert started.called
