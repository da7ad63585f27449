"""`Host`: a simulated member that restarts and reboots, as another member sees it."""

from tests.plugins.agents import Idle

LIMIT = 60
"""The `return_timeout` of these tests, in seconds."""
TTL = {"check": {"ttl": "1h"}}


class Host:
    """n1, which has the instance `web`, and n2, which looks at it."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder = cluster, folder
        cluster.load(Idle, own_process=False)
        self.registry.register("web", TTL)
        self.registry.report("web")

    @property
    def registry(self):
        return self.cluster.plugin("idle").agent.registry

    def restart(self, away=0):
        self.cluster.settle()
        self.cluster.stop("n1")
        self.cluster.run(away)
        self.cluster.restart("n1")

    def reboot(self, away=0):
        self.registry.set_maintenance("", enable=True, until_restart=True)
        self.restart(away)

    def outages(self, after=1):
        self.cluster.run(after)
        problems = self.cluster.plugin("idle").agent.problems()
        return {(each.kind, each.subject): each.cause for each in problems if each.is_outage}

    def tags(self):
        member = self.cluster.member("n1", seen_by="n2")
        return member.tags.get("health"), member.unattended or None

    def healths(self):
        return {it.id: it.health for it in self.cluster.member("n1", seen_by="n2").services}
