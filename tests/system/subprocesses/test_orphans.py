"""Orphans that this process adopted are collected; children that other code waits for are not."""

import ctypes
import os
import subprocess
import time
from collections.abc import Iterator

import pytest
from twisted.internet import process
from twisted.internet.task import Clock

from serfd.system.subprocesses.orphans import INTERVAL, OWN_WAIT, Orphans

PR_SET_CHILD_SUBREAPER = 36


@pytest.fixture
def adopting() -> Iterator[None]:
    """Let this process adopt orphans, like process 1."""
    libc = ctypes.CDLL(None, use_errno=True)
    assert libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    yield
    libc.prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def state(pid: int) -> str:
    """Return `Z` for a zombie, and an empty string if there is no such process."""
    try:
        with open(f"/proc/{pid}/stat") as stat:
            return stat.read().rpartition(")")[2].split()[0]
    except OSError:
        return ""


def wait_until_zombie(pid: int) -> None:
    deadline = time.monotonic() + 60
    while state(pid) != "Z":
        assert time.monotonic() < deadline, "the process does not end"
        os.sched_yield()


def orphan(*, own_group: bool) -> int:
    """Start a process whose parent ends first; wait for its end, and return its PID."""
    started = subprocess.run(
        ["sh", "-c", "sleep 0.1 >&- & echo $!"],
        stdout=subprocess.PIPE, check=True, text=True, process_group=None if own_group else 0,
    )  # fmt: skip
    pid = int(started.stdout)
    wait_until_zombie(pid)
    return pid


def advance(clock: Clock, seconds: float) -> None:
    for _ in range(int(seconds / INTERVAL)):
        clock.advance(INTERVAL)


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def orphans(clock: Clock) -> Orphans:
    orphans = Orphans(clock)
    orphans.start()
    return orphans


def test_an_orphan_that_has_ended_is_collected(adopting, orphans, clock):
    pid = orphan(own_group=False)
    clock.advance(INTERVAL)
    assert state(pid) == "Z"
    clock.advance(INTERVAL)
    assert state(pid) == ""


@pytest.mark.slow
def test_an_orphan_in_the_own_group_is_collected_after_a_delay(adopting, orphans, clock):
    pid = orphan(own_group=True)
    advance(clock, OWN_WAIT)
    assert state(pid) == "Z"
    advance(clock, 2 * INTERVAL)
    assert state(pid) == ""


def test_a_child_that_a_plugin_waits_for_keeps_its_status(orphans, clock):
    child = subprocess.Popen(["sh", "-c", "exit 7"])
    wait_until_zombie(child.pid)
    advance(clock, 10)
    assert child.wait() == 7


def test_a_child_that_twisted_waits_for_keeps_its_status(orphans, clock, monkeypatch):
    child = subprocess.Popen(["sh", "-c", "exit 7"], process_group=0)
    monkeypatch.setitem(process.reapProcessHandlers, child.pid, object())
    wait_until_zombie(child.pid)
    advance(clock, 10)
    assert child.wait() == 7


def test_without_children_the_timer_keeps_running(orphans, clock):
    advance(clock, 5)
    assert clock.getDelayedCalls() != []
