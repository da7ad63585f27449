"""The plugin `owner` with programs that take virtual time, and that note what they do."""

import math

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from plugins import owner
from serfd.hooks import ProcessResult

NODES = ["n1", "n2", "n3"]
MAJORITY = {"quorum": "majority of 3", "prefer": NODES}


def table(name, **settings):
    return {"gained": ["+", name], "lost": ["-", name], **settings}


class Programs:
    """They are named like `+role`, `-role` and `?role`, or for one node `+role@n1`."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.seconds, self.failing, self.outputs = {}, set(), {}
        self.running = set()
        """As `role@n1`: from the beginning of `gained` until `lost` has succeeded."""
        self.overlaps = []
        self.ended = []
        """When each `gained` ended, and each `lost` that had something to stop."""
        self.calls = []
        programs = self

        class Plugin(owner.Plugin):
            def __init__(self, agent, settings):
                self.agent = agent
                agent.run = lambda argv, **given: programs.run(agent, argv, given["timeout"])
                super().__init__(agent, settings)

        self.plugin = Plugin

    def load(self, plugin, things, on=NODES, *, own_process=False):
        self.cluster.load(self.plugin, plugin, on=on, things=things, own_process=own_process)

    def story(self):
        """Return what has ended since the last call."""
        ended, self.ended = self.ended, []
        return " ".join(step for step, _ in ended)

    def run_until(self, condition):
        for _ in range(400):
            if condition():
                return
            self.cluster.run(0.05)
        raise AssertionError(f"not within 20 s; so far: {self.calls}")

    def crash(self, node):
        self.cluster.simulation.kill(node)
        self.running = {each for each in self.running if not each.endswith(node)}

    def problems(self, plugin, node):
        found = self.cluster.plugin(plugin, on=node).agent.problems()
        return [it.cause for it in found if it.kind in ("owner", "quorum", "settings")]

    def run(self, agent, argv, timeout):
        if not self.cluster.simulation.processes[agent.name].is_running:
            return deferLater(agent.reactor, 0, ProcessResult, 0, b"", b"", False, 0.0)
        verb, name = argv
        where = f"{name}@{agent.name}"
        step = verb + where
        self.calls.append(step)
        if verb == "+":
            others = [it for it in self.running if it.startswith(f"{name}@") and it != where]
            self.overlaps += [(where, other) for other in others]
            self.running.add(where)
        seconds = self.seconds.get(step, self.seconds.get(verb + name, 0.0))
        output = self.outputs.get(step, "")
        fails = step in self.failing or seconds == math.inf

        def end():
            if not fails and verb != "?" and where in self.running:
                self.ended.append((step, self.cluster.now))
            if not fails and verb == "-":
                self.running.discard(where)
            done.callback(
                ProcessResult(int(fails), output.encode(), b"", seconds > timeout, seconds)
            )

        done = Deferred(lambda _: call.cancel())
        call = agent.reactor.callLater(min(seconds, timeout), end)
        return done
