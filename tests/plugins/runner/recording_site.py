"""A simulated site whose members keep records of their deploys."""

from twisted.internet.task import deferLater

from plugins.runner import Plugin
from serfd.ctl.commands.run import request
from serfd.hooks import ProcessResult, Seconds
from tests.plugins.agents import Idle
from tests.plugins.http.http_clients import Client

SECRET = "correct horse battery staple"
PASSWORD = "hunter2"
JOB = {
    "command": ["deploy", "{version}", "{password}"], "version": "v{version}",
    "arguments": {"version": "[0-9]+", "password": ".*"}, "drain": "web",
    "healthy_for": "1s", "drain_delay": "1s", "drain_timeout": "5s",
}  # fmt: skip
RESTART = {"command": ["restart", "", ""], "drain": "web", "healthy_for": "1s"}


class Site:
    """n1 has no runner, and stands for a balancer. The other members serve `web`."""

    def __init__(self, cluster, **job):
        self.cluster, self.webs = cluster, cluster.names[1:]
        self.versions, self.runs, self.broken = {}, [], set()
        """`runs` has pairs of a member and a version; those in `broken` fail."""
        self.running = self.most_at_once = 0
        self.jobs = {"deploy": JOB | job, "restart": RESTART}
        site = self

        class Runner(Plugin):
            def __init__(self, agent, settings):
                agent.run = lambda argv, **_: site.program(agent, argv)
                super().__init__(agent, settings)

        self.runner = Runner
        cluster.load(Idle, on="n1")
        for name in self.webs:
            self.set_up(name)
        cluster.run(5)

    def set_up(self, name, secret=SECRET):
        agent = self.cluster.load(Idle, on=name).agent
        _ = agent.registry.register("web", {"port": 80})
        self.cluster.load(self.runner, "runner", on=name, secret=secret, jobs=self.jobs)

    def agent(self, name):
        return self.cluster.plugin("idle", on=name).agent

    def program(self, agent, argv):
        if argv[0] == "deploy":
            assert argv[2] == PASSWORD
            self.versions[agent.name] = int(argv[1])
            self.runs.append((agent.name, int(argv[1])))
        self.running += 1
        self.most_at_once = max(self.most_at_once, self.running)
        status = int(argv[0] == "deploy" and self.runs[-1] in self.broken)

        def ended(_):
            self.running -= 1
            return ProcessResult(status, b"", b"", False, Seconds(2))

        return agent.sleep(2).addCallback(ended)  # the program takes 2 s of virtual time

    def request(self, version):
        return request("deploy", {"version": str(version), "password": PASSWORD}, SECRET)

    def deploy(self, version, *, on="n1", seconds=25):
        self.runs.clear()
        payload = self.request(version)
        self.agent(on).user_event("run", payload, coalesce=False)
        with self.cluster.errors_allowed():
            self.cluster.run(seconds)
        return payload

    def miss(self, *names, version=2):
        """Deploy version 1 everywhere, and another while these members are down."""
        self.deploy(1)
        for name in names:
            self.cluster.fail(name)
        self.deploy(version)
        self.runs.clear()

    def served(self):
        """Return the version of each member that n1 would send requests to."""
        found = self.agent("n1").services("web")
        return {it.member.name: self.versions.get(it.member.name) for it in found if it.is_healthy}

    def problems(self, name):
        return [it for it in self.agent(name).problems() if it.kind == "deploy"]

    def listing(self, on="n1"):
        found = []
        self.agent(on).cluster_deploys().addBoth(found.append)
        self.cluster.run(2)
        return found[0]

    def http(self, method, path):
        self.cluster.load("http", on="n1")
        client = Client(self.cluster)
        client.send(method, path)
        self.cluster.run(2)
        return client.reply().json

    def states(self):
        (web,) = self.listing().services
        return {name: (it.version, it.state) for name, it in web.versions.items()}


def configure(site, on=None, **jobs):
    site.jobs = jobs
    site.cluster.reload("runner", on=on or site.webs, secret=SECRET, jobs=jobs)


def end_soon(agent, status, stdout=b"", *, timed_out=False):
    """Stand in for a program that ends in the reactor's next turn."""
    result = ProcessResult(status, stdout, b"", timed_out, Seconds(0))
    return deferLater(agent.reactor, 0, lambda: result)


def run(site, job, version=None, seconds=25):
    arguments = {} if version is None else {"version": str(version), "password": PASSWORD}
    site.runs.clear()
    site.agent("n1").user_event("run", request(job, arguments, SECRET), coalesce=False)
    site.cluster.run(seconds)


def causes(site):
    return [found.cause for name in site.webs for found in site.cluster.problems(on=name)]
