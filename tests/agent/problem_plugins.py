"""Plugins that report problems and follow those of other members."""

from serfd.hooks import hookimpl


class Listener:
    def __init__(self, agent):
        self.agent, self.calls, self.read = agent, 0, None

    @hookimpl
    def start(self):
        self.agent.follow_problems(self.changed)

    def changed(self):
        self.calls += 1


class Part:
    def __init__(self, agent):
        self.agent = agent


def read(cluster, listener):
    results = []
    listener.agent.member_problems().addCallback(results.append)
    cluster.run(2)
    return results[0]
