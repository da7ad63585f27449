"""A pager's API, and simulated clusters whose plugin or script posts to it."""

from contextlib import ExitStack

import pytest
from twisted.internet.task import deferLater

from serfd.features.services.feature import ServicesFeature
from serfd.features.status import rpc_commands
from serfd.features.status.feature import StatusFeature
from serfd.hooks import hookimpl
from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.dead_letters.operating import session_on
from tests.plugins.script.script_host import result
from tests.rpc.all_commands import problems_reply

WAIT = 25
"""Seconds in which a change is paged."""
DOWN_UP = ["down n3", "up n3"]
SCRIPT = {"handlers": ["member-down,member-up=page"]}


class Site:
    """A cluster, and the API that its table `pager` posts to."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.pages = []
        self.callers = []
        """The member of each attempt."""
        self.refuses = lambda caller, hosts: False
        self.pages_despite_refusal = False
        self.holds = lambda caller: False
        self.other_runs = []

    def load(self, form="hooks", *, on=None, kinds=("down", "up"), **table):
        """Give members the table: a script, or a plugin with the hooks for these kinds."""
        if form == "script":
            plugin = "script"
            table = SCRIPT | table
        else:
            hooks = {f"member_{kind}": self._hook_for(kind) for kind in kinds}
            plugin = type("Pager", (), {"user_event": hookimpl(_long_job), **hooks})
        self.cluster.load(plugin, "pager", on=on or self.cluster.names, once=True, **table)

    def _hook_for(self, kind):
        async def hook(_, agent, members):
            while self.holds(agent.name):
                await agent.sleep(0.1)
            if not self._post(agent.name, kind, [member.name for member in members]):
                raise OSError("503")

        return hookimpl(hook)

    def run_script(self, machine, argv, *, stdin, env, **_):
        is_accepted = True
        if argv[-1] == "page":
            hosts = [line.split("\t")[0] for line in stdin.decode().splitlines()]
            kind = env["SERF_EVENT"].removeprefix("member-")
            is_accepted = self._post(env["SERF_SELF_NAME"], kind, hosts)
        else:
            self.other_runs.append(env["SERF_EVENT"])
        return deferLater(machine.reactor, 0.05, result, status=0 if is_accepted else 1)

    def _post(self, caller, kind, hosts):
        self.callers.append(caller)
        is_refused = self.refuses(caller, hosts)
        if self.pages_despite_refusal or not is_refused:
            self.pages += [f"{kind} {host}" for host in sorted(hosts)]
        return not is_refused

    def break_api(self):
        self.refuses = lambda caller, hosts: True

    def mend_api(self):
        self.refuses = lambda caller, hosts: False

    def after(self, seconds=WAIT):
        """Let time pass, without waiting for hooks; return all pages so far."""
        self.cluster.simulation.pass_time(seconds)
        return self.pages

    def crash(self, *names):
        """Unlike `fail`, this does not wait until the others have noticed."""
        for name in names:
            self.cluster.simulation.kill(name)
            if node := self.cluster._hosts.node(name):
                node.end()

    def shut_down(self, name, *, until_restart=True):
        registry = ServicesFeature.of(self.cluster._agent_of(name)).registry
        registry.set_maintenance("", enable=True, until_restart=until_restart)
        self.cluster.run(2)
        self.cluster.fail(name)

    def rows(self, on, *, since=0):
        return rpc_commands.deliveries(self._session(on), "pager", since * 10**9)["Deliveries"]

    def listed(self, on):
        """Return the rows of `serfctl deliveries` in short."""
        return [(row["event"], *row["members"], row["state"]) for row in self.rows(on)]

    def change(self, action, host, *, on):
        """Retry or skip the unfinished notice about a host."""
        rows = (row for row in self.rows(on) if row["state"] in ("failed", "waiting", "running"))
        (wanted,) = (row["id"] for row in rows if host in row["members"])
        call = rpc_commands.change_delivery(action, self._session(on), "pager", wanted, False, "")
        return self.cluster._wait.coroutine(call)

    def change_on_all(self, action, wanted):
        """Do as `serfctl deliveries -all -retry` or `-skip` does."""
        orders = StatusFeature.of(self.cluster._agent_of("n1"))._delivery_orders
        return self.cluster._wait.coroutine(orders.give(action, "pager", wanted, "", force=False))

    def warnings(self):
        """Return the subjects of the warnings about the table, by member."""
        found = {name: self.cluster.problems(on=name) for name in self.cluster.names}
        subjects = {
            name: [problem.subject for problem in problems if problem.kind == "plugin"]
            for name, problems in found.items()
        }
        return {name: subjects[name] for name in subjects if subjects[name]}

    def complaints(self):
        """Return what `serfctl status` says about the table, on all members."""
        found = []
        for name in self.cluster.names:
            reply = problems_reply(self._session(name))
            found += [reminder["text"] for reminder in reply.get("Reminders", ())]
            found += [problem.cause for problem in self.cluster.problems(on=name)]
        return [text for text in found if "pager" in text]

    def _session(self, member):
        return session_on(self.cluster._agent_of(member))


async def _long_job(_, agent):
    await agent.sleep(1000)


@pytest.fixture
def start(serf_cluster, monkeypatch):
    """Returns a `Site`. All members have the pager in this form, unless that is None."""
    with ExitStack() as stack:

        def start(size=3, form="hooks", *, table={}, **settings):  # noqa: B006 - it is only read
            cluster = serf_cluster(size, **settings)
            stack.enter_context(cluster.errors_allowed())
            stack.callback(cluster.close)
            site = Site(cluster)

            def run_program(machine, argv, **how):
                return site.run_script(machine, argv, **how)

            monkeypatch.setattr(VirtualMachine, "run_program", run_program)
            if form is not None:
                site.load(form, **table)
            cluster.run(5)
            return site

        yield start
