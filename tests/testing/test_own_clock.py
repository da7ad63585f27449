"""Time in a debugger or in a thread does not count against a hook."""

import io
import pdb
import sys
import time

import pytest

from serfd.hooks import hookimpl
from serfd.testing import HookFailed, own_clock

pytestmark = pytest.mark.slow

LIMIT = 0.2


class SlowTyping(io.StringIO):
    def readline(self):
        time.sleep(2 * LIMIT)
        return "continue\n"


def pause():
    debugger = pdb.Pdb(stdin=SlowTyping(), stdout=io.StringIO(), nosigint=True, readrc=False)
    debugger.set_trace(sys._getframe())
    return "resumed"


def spin(seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


class Paused:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    async def user_event(self, event):
        if event.name == "thread":
            await self.agent.in_thread(pause)
        else:
            pause()
        spin(10 if event.name == "hang" else 0.01)


@pytest.mark.parametrize("where", ["hook", "thread"])
def test_a_hook_may_stay_at_a_breakpoint_for_longer_than_its_limit(serf_cluster, where):
    cluster = serf_cluster(2, hook_timeout=f"{LIMIT}s")
    cluster.load(Paused)
    cluster.user_event(where)
    assert "the daemon" not in cluster.log
    assert (cluster.stats().calls, cluster.stats().stalls) == (1, 0)


def test_a_hook_that_hangs_after_a_breakpoint_is_still_interrupted(serf_cluster):
    cluster = serf_cluster(2, hook_timeout=f"{LIMIT}s")
    cluster.load(Paused)
    with pytest.raises(HookFailed, match="blocked the daemon"):
        cluster.user_event("hang")


def test_losing_the_cpu_while_the_clock_is_read_takes_no_time(monkeypatch):
    pauses, lost = [], []

    def monotonic():
        now = sum(lost)
        if pauses:
            lost.append(pauses.pop())
        return now

    monkeypatch.setattr(own_clock, "monotonic", monotonic)
    monkeypatch.setattr(own_clock, "seconds_lost", lambda: sum(lost))
    clock = own_clock.OwnClock()
    pauses.append(0.5)
    began = clock.seconds()
    assert clock.seconds() == began
