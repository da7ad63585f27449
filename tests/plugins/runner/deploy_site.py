"""A simulated site with a balancer, for tests of rolling deploys."""

import pytest
from twisted.internet.defer import Deferred

from plugins.runner import Plugin
from plugins.runner.deploys.announcer import PROGRESS_MAX
from serfd.ctl.commands.run import request
from serfd.ctl.deploy_progress import Deploy
from serfd.hooks import ProcessResult, Seconds
from tests.plugins.agents import Idle

WEB = {"role": "web"}
JOB_TIME = 3.0
JOB = {
    "command": ["deploy"], "unsigned": True, "drain": "web",
    "healthy_for": "2s", "healthy_timeout": "5s", "drain_delay": "1s", "drain_timeout": "5s",
}  # fmt: skip


class Site:
    """n1 keeps the list of a balancer; the other members have instances of `web`."""

    def __init__(self, cluster, folder, *, ids=("web",), without=(), **job):
        self.cluster, self.target = cluster, folder / "list"
        self.webs = cluster.names[1:]
        self.runs = []
        """For each program: its member, and the members in the list when it began."""
        self.effects = {}
        """By member, what its program does: `fails`, `breaks` the instances, or `crashes` the
        plugin, which then neither reports nor answers."""
        self.running, self.most_at_once = 0, 0
        site = self

        class Runner(Plugin):
            def __init__(self, agent, settings):
                agent.run = lambda *_, **__: site.program(agent)
                super().__init__(agent, settings)

        jobs = {"deploy": {**JOB, **job}, "other": {**JOB, **job}}
        jobs["in_turn"] = {"command": ["deploy"], "unsigned": True, "at_once": 1, "tags": WEB}
        for name in cluster.names:
            cluster.load(Idle, on=name)
        for name in self.webs:
            for each in ids:
                table = {"name": "web", "port": 80, "check": {"ttl": "1h"}}
                _ = self.agent(name).registry.register(each, table)
                self.agent(name).registry.report(each)
            if name not in without:
                cluster.load(Runner, "runner", on=name, jobs=jobs)
        template = folder / "list.j2"
        template.write_text("{% for each in services.web %}{{ each.member.name }} {% endfor %}")
        self.file = {"template": template, "target": self.target, "service": "web"}
        cluster.load("template", **self.file)
        cluster.run(3)

    def agent(self, name):
        return self.cluster.plugin("idle", on=name).agent

    def listed(self):
        return " ".join(dict.fromkeys(self.target.read_text().split()))

    def program(self, agent):
        self.runs.append((agent.name, self.listed()))
        self.running += 1
        self.most_at_once = max(self.most_at_once, self.running)
        effect = self.effects.get(agent.name)
        if effect == "crashes":
            self.cluster.plugin("runner", on=agent.name)._deploys._status_poll.close()
            return Deferred()
        for each in agent.me.services:
            agent.registry.report(each.id, "critical")

        def ended(_):
            self.running -= 1
            for each in () if effect else agent.me.services:
                agent.registry.report(each.id)
            return ProcessResult(3 if effect == "fails" else 0, b"", b"", False, Seconds(JOB_TIME))

        return agent.sleep(JOB_TIME).addCallback(ended)

    def begin(self, job="deploy"):
        self.payload = request(job, {}, "")
        self.cluster.user_event("run", self.payload, coalesce=False)

    def until_it_runs_on(self, name):
        for _ in range(200):
            if self.runs and self.runs[-1][0] == name:
                return
            self.cluster.run(0.25)
        raise AssertionError(self.runs)

    def ends(self):
        """Let the deploy end; return what `serfctl run` learns of each member from the events."""
        self.cluster.run(50)
        self.shown, found = Deploy(self.payload, ""), {}
        for event in self.cluster.user_events("n1"):
            if event.name == "run-progress":
                assert len(event.payload) <= PROGRESS_MAX
                for name, state, text in self.shown.news(
                    {"Event": "user", "Payload": event.payload}
                ):
                    if state != "working":
                        found[name] = text
        return found

    def deploy(self):
        self.runs.clear()
        self.begin()
        return self.ends()

    def problems(self, name):
        return [each.cause for each in self.agent(name).problems() if each.kind == "deploy"]


@pytest.fixture
def site(serf_cluster, tmp_path):
    return lambda webs=3, **options: Site(serf_cluster(webs + 1), tmp_path, **options)
