"""`StoryMachine`: a host whose threads and processes answer after seeded delays."""

from contextlib import nullcontext
from functools import partial
from random import Random
from unittest import mock

from twisted.internet.defer import Deferred

from serfd.system.storage.wait_budget import WAIT_MAX, WaitBudget
from serfd.testing.virtual_machine import VirtualMachine, VirtualThreads

USUAL_LATENCY = 0.0001, 0.01
"""The least and the most seconds in which a thread or a process answers on an idle host."""
SLOW_LATENCY = WAIT_MAX, 0.5
"""The same for work that a busy disk holds up."""


def without_blocking():
    """Return a context in which the reactor does not block, in vain, for slow work."""
    return mock.patch.object(WaitBudget, "wait", return_value=False)


def seeded_latency(seed):
    """Return a context in which the testing kit's own machines answer after seeded delays."""
    latency = partial(Random(f"{seed} latency").uniform, *USUAL_LATENCY)
    return mock.patch.object(VirtualMachine, "latency", staticmethod(latency))


class StoryMachine(VirtualMachine):
    """Use it inside `without_blocking`. Its threads work inside the context `disk_in_use()`."""

    def __init__(self, sim, process, *, slow_share, disk_in_use=nullcontext):
        super().__init__(sim, process)
        self._rng = Random(f"{sim.seed} {process.key} {process.number} latency")
        self.threads = _Threads(self, self._rng, slow_share, disk_in_use)

    def latency(self):
        return self._rng.uniform(*USUAL_LATENCY)


class _Threads(VirtualThreads):
    """Quick work is done at once. Slow work is done just before its answer, or never after a kill.

    The functions run in the test's thread, which saves time.
    """

    def __init__(self, machine, rng, slow_share, disk_in_use):
        super().__init__(machine)
        self._rng = rng
        self._slow_share = slow_share
        self._disk_in_use = disk_in_use
        self.held_up = 0
        """The number of slow calls that have not answered yet."""

    def run(self, pool, function, /, *args, **kwargs):
        run = partial(super().run, pool, function, *args, **kwargs)
        if self._rng.random() >= self._slow_share:
            return run()

        def answered(outcome):
            self.held_up -= 1
            answer.callback(outcome)

        answer = Deferred()
        self.held_up += 1
        self._machine.reactor.callLater(
            self._rng.uniform(*SLOW_LATENCY), lambda: run().addBoth(answered)
        )
        return answer

    def work(self, call):
        with self._disk_in_use():
            return call()
