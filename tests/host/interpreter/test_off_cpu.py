"""Time for which the machine keeps the process off the CPU is not charged to a plugin."""

import gc
import json
import signal
import subprocess
import sys
import time

import pytest

from serfd.host.interpreter.off_cpu import OffCpu, Reading, seconds_between, seconds_lost

BEFORE = Reading(at=10.0, on_cpu=1.0, queued=2.0, sleeps=5, continuations=0)


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        pytest.param({"on_cpu": 2.0}, 0, id="computed"),
        pytest.param({"sleeps": 6}, 0, id="slept"),
        pytest.param({"on_cpu": 1.25, "queued": 2.75}, 0.75, id="preempted"),
        pytest.param({"on_cpu": 1.25}, 0.75, id="stolen by the hypervisor"),
        pytest.param({"sleeps": 6, "queued": 2.5}, 0.5, id="slept and queued"),
        pytest.param({"sleeps": 6, "continuations": 1}, 1, id="stopped"),
    ],
)
def test_what_counts_of_one_second(after, expected):
    assert seconds_between(BEFORE, BEFORE._replace(at=11.0, **after)) == expected


STEPS = """
import json, os, signal, subprocess, sys, time
from serfd.host.interpreter.attribution import Authors
from serfd.host.hook_calls import HookCall
from serfd.host.interpreter.watchdog import Watchdog

dog, found = Watchdog(Authors()), []
for _ in range(3):
    step = dog.begin("a", HookCall("start"), 60)
    exec(sys.argv[1])
    found.append([dog.end(step) > 0.1, dog.take_blocked_time() > 0.1])
print(json.dumps([found, dog.is_starved]))
"""
CONTINUE = "until grep -q 'State:.T' /proc/$PPID/status; do :; done; sleep 0.3; kill -CONT $PPID"
"""Keeps its parent stopped for longer than the 0.1 s of a stall, which only real time can do."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "is_charged"),
    [
        (
            f"subprocess.Popen({CONTINUE!r}, shell=True); os.kill(os.getpid(), {signal.SIGSTOP})",
            False,
        ),
        ("time.sleep(0.3)", True),  # a plugin that blocks; the kernel counts only real time
        ("end = time.thread_time() + 0.15\nwhile time.thread_time() < end: pass", True),
    ],
    ids=["stopped", "sleeps", "computes"],
)
def test_a_long_step_is_charged_to_the_plugin_or_to_the_machine(step, is_charged):
    printed = subprocess.check_output([sys.executable, "-c", STEPS, step], timeout=60)
    assert json.loads(printed) == [[[is_charged, is_charged]] * 3, not is_charged]


def test_a_full_garbage_collection_is_not_the_time_of_the_call_that_it_interrupts():
    off_cpu = OffCpu(precision=0)
    before, lost_before = off_cpu.reading(time.monotonic()), seconds_lost()
    gc.collect(1)
    assert off_cpu.reading(time.monotonic()).collecting == before.collecting
    gc.collect()
    collecting = off_cpu.reading(time.monotonic()).collecting - before.collecting
    assert off_cpu.seconds_since(before) >= collecting * 0.999 > 0
    assert seconds_lost() - lost_before >= collecting * 0.999
