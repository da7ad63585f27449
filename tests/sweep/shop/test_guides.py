"""The example site has no problem while it is set up by the guides, nor when it gets the blog."""

import json
import re
import time
import tomllib

import pytest
from twisted.internet.defer import Deferred

from serfd.ctl.job_secret import sealed
from tests.end_to_end.pages import blocks
from tests.sweep.shop.hosts import LABELS, ShopMachine, _Connection, _report
from tests.sweep.shop.plan import EXAMPLE, GOOD, SECRET, ShopPlan, _merge
from tests.sweep.shop.site import Shop
from tests.sweep.stand_ins import logging_to
from tests.systemd.second_week import patched

pytestmark = pytest.mark.slow

TEMPLATE = (EXAMPLE / "haproxy.cfg.j2").read_text()
SECOND_APPLICATION = [it for it in blocks("guides/second-week.md") if "blog" in it.text]
BLOG_JOB = next(it.text for it in SECOND_APPLICATION if it.language == "toml")
APPLY_TIME = 5
"""Seconds between the moments at which `apply` installs the files and reloads serfd."""


class GuidePlan(ShopPlan):
    """A host has the alerts and the blog only once it is in `alerting` or in `blogging`."""

    alerting = blogging = ()

    def settings(self, name, folder, edits):
        settings = super().settings(name, folder, edits)
        plugins = settings["plugins"]
        if name not in self.alerting:
            del settings["expected_instances"], plugins["alerts"]
            del plugins["runner"]["jobs"]["site-answers"]
        if name in self.blogging:
            _merge(settings, tomllib.loads(BLOG_JOB))
        if name in self.balancers:
            plugins["template"]["template"] = str(folder / "haproxy.cfg.j2")
            if name in self.blogging:
                plugins["template"]["service"] = ["web", "blog"]
        return settings


class BlogMachine(ShopMachine):
    """The blog's script starts its container, which answers at once."""

    def run_program(self, argv, **options):
        if not argv[0].endswith("/blog/deploy"):
            return super().run_program(argv, **options)
        is_ipv6 = ":" in self.cluster.processes[self._host.name].address.host
        ports = {"80/tcp": ("::" if is_ipv6 else "0.0.0.0", 8090)}
        labels = LABELS | {"serfd.service": "blog"}
        self.cluster.after(2, lambda: self._host.engine.run("blog-1", labels, ports=ports))
        self.cluster.after(3, _report, self.reactor, ended := Deferred(), 0, 3)
        return ended

    def _connect(self, host, port, factory, **options):
        if port == 8090:
            return _Connection(self.reactor, factory, lambda _: (200, ""))
        return super()._connect(host, port, factory, **options)


class GuideShop(Shop):
    def new_machine(self, process):
        return BlogMachine(self, process)

    def problems_within(self, seconds):
        """Let time pass, and return the causes of all problems that a host has meanwhile."""
        seen = set()
        for _ in range(2 * seconds):
            self.pass_time(0.5)
            seen |= {
                it.cause for host in self.hosts.values() for it in host.daemon.agent.problems()
            }
        return seen

    def push(self, template):
        """Do what `push` does with the blog's settings, and return the problems meanwhile."""
        seen = set()
        for name, host in self.hosts.items():
            (host.folder / "haproxy.cfg.j2").write_text(template)
            seen |= self.problems_within(APPLY_TIME)
            self.plan.blogging += (name,)
            self.reload(host)
        return seen | self.problems_within(APPLY_TIME)

    def reload(self, host):
        async def steps():
            await (await host.daemon.prepare_reload(self._config(host)))()

        self.spawn(steps())


@pytest.fixture
def shop(tmp_path):
    """The three hosts after the section "Start" of the first guide."""
    plan = GuidePlan(seed=1, names=["n0", "n1", "n2"], patience=180.0, without=["fail_after"])
    shop = GuideShop(plan, tmp_path)
    with logging_to(shop):
        for name in plan.balancers:
            host = shop.hosts[name]
            host.folder.mkdir(exist_ok=True)
            (host.folder / "haproxy.cfg.j2").write_text(TEMPLATE)
            (host.folder / "haproxy.cfg").write_text(re.sub(r".*\{[{%#].*\n", "", TEMPLATE))
            host.balancer.load()
        for name in plan.names:
            shop.start(name)
        shop.pass_time(10)
        yield shop
        for host in shop.hosts.values():
            host.daemon.end()


def test_the_site_has_no_problem_before_its_first_deploy_nor_while_it_gets_the_blog(shop):
    assert shop.problems_within(70) == set()
    shop.deploy(0, GOOD)
    assert shop.problems_within(70) == set()
    shop.plan.alerting = shop.plan.names
    for host in shop.hosts.values():
        shop.reload(host)

    template, seen = TEMPLATE, set()
    for block in SECOND_APPLICATION:
        if "backend blog" in block.text:
            template = patched(template, block.text)
        if "~/shop/push" in block.text:
            seen |= shop.push(template)
        if " deploy-blog " in block.text:
            # The runner checks a request's time against the real clock.
            request = {"job": "deploy-blog", "args": {"version": "2.0"}, "id": "b" * 16}
            text = json.dumps(request | {"time": int(time.time())})
            shop.user_event("n0", "run", sealed(text.encode(), SECRET))
            seen |= shop.problems_within(70)
    assert seen == set()
    assert (shop.hosts["n0"].folder / "haproxy.cfg").read_text().count(":8090 ") == 3
