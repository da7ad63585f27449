"""Four members whose programs take virtual time, and are recorded."""

import errno
from contextlib import ExitStack, contextmanager
from functools import partial
from math import inf
from typing import NamedTuple
from unittest.mock import patch

from twisted.internet.defer import Deferred, fail

from serfd.events import MemberEvent
from serfd.hooks import ProcessResult
from serfd.testing import SerfCluster
from serfd.testing.virtual_machine import VirtualMachine, VirtualThreads
from tests.plugins.agents import Idle

REACTION, QUIET = 240, 600
"""Seconds for which the members may react to a situation, and must then be quiet."""
POOL = ["n1", "n2", "n3"]
IN_POOL = {"pool": "db"}
HEALTHY = IN_POOL | {"health": "passing"}
NO_TIME = 0.01


class Call(NamedTuple):
    at: float
    member: str
    program: str
    argument: str


class Site:
    def __init__(self, stack):
        self.cluster, self._stack = None, stack
        self.calls, self.complaints = [], set()
        self.seconds = {}
        """How long each program takes."""
        self.failing = set()
        """Each entry is a member, a program, and optionally its argument."""
        self.scores = {}
        self._spans = {}
        """By pid file, when the last program has started and ends."""

    def agent(self, member):
        return self.cluster.plugin("idle", on=member).agent

    def restart(self, member, **tags):
        self.cluster.restart(member, tags=IN_POOL | tags)

    def cut(self, one, other):
        self._stack.enter_context(self.cluster.simulation.cut([one], [other]))
        self._stack.enter_context(self.cluster.simulation.cut([other], [one]))

    def ran(self, program, since=0.0):
        return [call for call in self.calls if call.program == program and call.at >= since]

    def demand(self, holds, otherwise):
        if not holds:
            self.complaints.add(otherwise)

    def problems(self):
        names = self.cluster.names
        return {(name, found.kind) for name in names for found in self.cluster.problems(on=name)}

    def stay_quiet(self):
        """Let the members react, and then watch their tags and problems; return since when."""
        self.cluster.run(REACTION)
        since, problems, updates = self.cluster.now, self.problems(), self._member_events()
        while self.cluster.now < since + QUIET:
            self.cluster.run(5)
            self.demand(self.problems() == problems, "problems come and go")
        self.demand(self._member_events() == updates, "tags keep changing")
        return since

    def running_for(self, pid_file):
        since, until = self._spans.get(pid_file, (0.0, -inf))
        return self.cluster.now - since if self.cluster.now < until else None

    def run(self, process, argv, pid_file):
        if pid_file and self.running_for(pid_file) is not None:
            return fail(BlockingIOError(errno.EAGAIN, "it is still running"))
        call = Call(self.cluster.now, process.key, argv[0], "".join(argv[1:2]))
        self.calls.append(call)
        seconds = self.seconds.get(call.program, NO_TIME)
        self._spans[pid_file] = call.at, call.at + seconds
        fails = not self.failing.isdisjoint([call[1:3], call[1:]])
        output = b"%d" % self.scores.get(call.member, 0) if call.program == "rank" else b""
        ended = Deferred()

        def end():
            if process.is_running and not ended.called:
                ended.callback(ProcessResult(2 if fails else 0, output, b"", False, seconds))

        self.cluster.simulation.after(seconds, end)
        return ended

    def _member_events(self):
        heard = (event for name in self.cluster.names for event in self.cluster.heard(name))
        return sum(isinstance(event, MemberEvent) for event in heard)


class _Machine(VirtualMachine):
    def __init__(self, site, simulation, process):
        super().__init__(simulation, process)
        self._site = site
        self.threads = _NoThreads(self)

    def run_program(self, argv, pid_file="", **_):
        return self._site.run(self.process, argv, pid_file)

    def running_for(self, pid_file):
        return self._site.running_for(pid_file)


class _NoThreads(VirtualThreads):
    def work(self, call):
        return call()


@contextmanager
def running_site(seed):
    """Yield a site whose members have the check `disk`, and no other plugin yet."""
    with ExitStack() as stack:
        site = Site(stack)
        machine = partial(_Machine, site)
        stack.enter_context(patch("serfd.testing.plugin_node.VirtualMachine", machine))
        site.cluster = cluster = stack.enter_context(SerfCluster(4, seed=seed))
        errors = stack.enter_context(cluster.errors_allowed())
        cluster.load(Idle, on=cluster.names)
        cluster.load("health", on=cluster.names, checks={"disk": {"command": ["disk"]}}, hold="0s")
        for name in POOL:
            cluster.update_tags(name, **IN_POOL)
        yield site
        site.demand(not errors, f"a hook fails: {errors[:1]}")
