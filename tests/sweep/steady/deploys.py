"""A rolling deploy of the plugin `runner`."""

from typing import ClassVar

from plugins import runner
from serfd.ctl.commands.run import request
from tests.sweep.steady.site import IN_POOL, POOL
from tests.sweep.steady.subject import FIXED, Subject, situation

SECRET = "correct horse battery staple"
DEPLOY_TIME = 150


class Deploy(Subject):
    """A situation returns the versions that members are to install; `|` parts alternatives."""

    plugin, key, settings_type = "runner", "jobs", runner.Plugin.Settings
    fixed: ClassVar = {"secret": SECRET}
    values: ClassVar = {
        "drain": FIXED, "everywhere": [True], "healthy_min": [0, 2], "healthy_for": ["0s", "20s"],
        "healthy_timeout": ["15s"], "stable_for": ["30s"], "drain_delay": ["0s"],
        "drain_timeout": ["5s"], "version": ["{version}"], "converge": [True],
        "converge_retry": [True], "at_once": [2], "timeout": ["5s"],
    }  # fmt: skip
    seconds: ClassVar = {"install": [1, 4]}
    extras = ("restart", "canary")

    def tables(self, edit):
        restart = {"command": ["restart"], "drain": "web", "tags": IN_POOL}
        install = {"command": ["install", "{version}", edit], "arguments": {"version": "[0-9]"}}
        tables = {"deploy": restart | install | self.table}
        if "restart" in self.drawn:
            tables["restart"] = restart
        if "canary" in self.drawn:
            tables["canary"] = tables["deploy"] | {"tags": IN_POOL | {"canary": "yes"}}
        return tables

    def judge(self, happen):
        site, cluster = self.site, self.cluster
        cluster.update_tags("n1", canary="yes")
        for member in POOL:
            cluster.set_service(member, "web", port=80)
        self.load()
        cluster.run(15)
        self._run("deploy", version="1")
        site.demand(all(self._installed(member) == "1" for member in POOL), "a first deploy fails")
        site.calls.clear()
        self.servers = set(POOL)
        expected = happen(self)
        since = site.stay_quiet()
        for member, versions in expected.items():
            found = self._installed(member)
            site.demand(found in versions.split("|"), f"{member} installs [{found}]")
        site.demand(not site.ran("install", since), "the job keeps running")
        instances = site.agent("n4").services("web")
        serving = {instance.member.name for instance in instances if instance.is_healthy}
        site.demand(serving == self.servers, "an instance stays withdrawn")

    @situation()
    def good_deploy_then_restart_and_reload(self):
        self._run("deploy", version="2")
        self._run_other_jobs(version="2")
        self.cluster.stop("n2")
        self.cluster.run(30)
        self.site.restart("n2")
        self.reload(POOL)
        return dict.fromkeys(POOL, "")

    @situation(needs="converge")
    def bad_deploy_is_rolled_back(self):
        self._run_other_jobs(version="1")
        self.site.failing.add(("n3", "install", "2"))
        self._run("deploy", version="2")
        return {"n1": "21", "n2": "21|", "n3": "21"}  # with `at_once`, n2 may not get its turn

    @situation()
    def bad_deploy_then_a_good_one(self):
        self.site.failing.add(("n2", "install", "2"))
        self._run("deploy", version="2")
        self.site.calls.clear()
        self._run("deploy", version="3")
        return dict.fromkeys(POOL, "3")

    @situation()
    def second_request_is_refused(self):
        self.site.seconds.setdefault("install", 1)  # so that the request comes while it runs
        self._run("deploy", 0, version="2")
        deadline = self.cluster.now + DEPLOY_TIME
        while not self._installed("n3") and self.cluster.now < deadline:
            self.cluster.run(0.25)
        self._run("deploy", version="3")
        return dict.fromkeys(POOL, "2")

    @situation(needs="converge")
    def member_misses_a_deploy(self):
        if self._needs_all_three:
            return {}
        self.cluster.fail("n3")
        self._run("deploy", version="2")
        self._run_other_jobs(version="2")
        self.site.restart("n3")
        return {"n1": "", "n2": "", "n3": "2"}

    @situation(needs="converge")
    def service_is_removed_from_a_member(self):
        if self._needs_all_three or "everywhere" in self.drawn:
            return {}
        self.cluster.set_service("n3", "web", None)
        self.servers.remove("n3")
        self.cluster.fail("n3")
        self._run("deploy", version="2")
        self.site.restart("n3")
        return {"n1": "2", "n2": "2", "n3": ""}

    @situation(is_fault=True)
    def member_lacks_the_job(self):
        self.cluster.unload("runner", on="n3")
        self._run("deploy", version="2")
        return dict.fromkeys(["n1", "n2"], "" if "converge" in self.drawn else "2")

    @situation(is_fault=True)
    def member_is_drained(self):
        if self._needs_all_three:
            return {}
        self.cluster.drain("n2")
        self.servers.remove("n2")
        self._run("deploy", version="2")
        return dict.fromkeys(POOL, "2")

    @property
    def _needs_all_three(self):
        return self.drawn.get("healthy_min") == 2

    def _run(self, job, seconds=DEPLOY_TIME, **arguments):
        self.site.agent("n4").user_event("run", request(job, arguments, SECRET), coalesce=False)
        self.cluster.run(seconds)

    def _run_other_jobs(self, version):
        if "restart" in self.drawn:
            self._run("restart")
        if "canary" in self.drawn:
            self._run("canary", version=version)
        self.site.calls.clear()

    def _installed(self, member):
        return "".join(call.argument for call in self.site.ran("install") if call.member == member)
