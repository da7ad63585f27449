"""A plan of a run of the example site: what its operator does, and what breaks for how long."""

import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from tests.plugins.containers.mock_engine import SOCKET
from tests.sweep import links
from tests.sweep.plan import Action

EXAMPLE = Path(__file__).absolute().parents[3] / "conf/examples/site"
SECRET = "the secret of the sweep"
STORY = 120.0
"""Seconds within which all steps begin, but for those that aim at a deploy."""
GOOD, FAILS, UNHEALTHY = "works", "fails its test", "fails its check"
"""What a version does, on every host."""
FOR_GOOD = 1e6
"""The seconds of a step that is never undone."""


@dataclass(kw_only=True)
class ShopPlan:
    """A seed draws one (`drawn`), or a file stores it.

    Each step is a method of `Shop`. Its first argument is the seconds after which it is undone.
    """

    seed: int
    names: list[str]
    """The first two hosts run HAProxy."""
    patience: float
    """Seconds for which the deploy's script waits until a new container passes its test."""
    without: list[str] = field(default_factory=list)
    """The example's settings that the hosts lack. `fail_after` takes most of a run's CPU."""
    snapshots: bool = True
    regions: list[list[str]] = field(default_factory=list)
    """The hosts of each region; without any, all are in one LAN."""
    profile: str = "lan"
    is_gentle: bool = False
    """Whether nothing goes wrong but delay. Then the hosts also share a resource, take remote
    drains, and have a `fail_after` of ten round trips, if any."""
    steps: list[Action] = field(default_factory=list)

    apps = engines = ()
    """Unlike in the runs with outages, a host has no instance before the first deploy."""

    @property
    def balancers(self):
        return self.names[:2]

    @classmethod
    def drawn(cls, seed, size=None):
        """Return the plan that a seed stands for. Any change here gives seeds another meaning."""
        rng = Random(f"{seed} shop")
        names = [f"n{number}" for number in range(size or rng.choice((3, 3, 3, 4)))]
        plan = cls(seed=seed, names=names, patience=rng.choice((3.0, 3.0, 180.0)))
        plan.without = [] if rng.random() < 0.2 else ["fail_after"]
        if (wide := Random(f"{seed} links")).random() < 0.5:
            plan.regions = links.draw_regions(wide, names)
        if wide.random() < 0.3:
            plan.is_gentle, plan.profile = True, wide.choice(("lan", "wan"))
            plan.steps = sorted(plan._draw_work_on_slow_links(wide))
            return plan
        steps = [plan._draw_fault(rng, rng.uniform(0, STORY)) for _ in range(rng.randint(1, 3))]
        for _ in range(rng.choice((0, 1, 1, 1, 2))):
            at, effect = rng.uniform(0, STORY), rng.choice((GOOD, GOOD, GOOD, FAILS, UNHEALTHY))
            steps.append(Action(at, "deploy", (0.0, effect)))
            if rng.random() < 0.7:  # while the hosts take turns, or during `stable_for`
                steps.append(plan._draw_fault(rng, at + rng.uniform(0, 20 * len(names))))
        if rng.random() < 0.4:
            seconds = rng.choice((FOR_GOOD, rng.uniform(0.3, 3), rng.uniform(10, 200)))
            steps.append(Action(rng.uniform(0, STORY), "drain", (seconds, rng.choice(names))))
        if "fail_after" in plan.without and wide.random() < 0.3:
            arguments = links.draw_slow_link(wide, wide.choice(names))
            steps.append(Action(wide.uniform(0, STORY), "slow_link", arguments))
        plan.steps = sorted(steps)
        return plan

    def _draw_work_on_slow_links(self, rng):
        """Yield a minute with a drain and a new instance, and one with a deploy."""
        slow, other = rng.sample(self.names, 2)
        yield Action(0.0, "slow_link", links.draw_slow_link(rng, slow))
        yield Action(rng.uniform(0, 50), "add_instance", (0.0, rng.choice((slow, slow, other))))
        # The slow host is the target, the operator's, or a bystander such as a balancer.
        hosts = rng.choice(((slow, other), (slow, other), (other, slow), rng.sample(self.names, 2)))
        yield Action(rng.uniform(0, 30), "order_drain", (rng.uniform(1, 20), *hosts))
        at = 150.0
        yield Action(at, "slow_link", links.draw_slow_link(rng, rng.choice(self.names)))
        yield Action(at + rng.uniform(-20, 30), "deploy", (0.0, GOOD))

    def _draw_fault(self, rng, at):
        seconds = rng.uniform(5, 40) if rng.random() < 0.6 else rng.uniform(130, 240)
        host, balancer = rng.choice(self.names), rng.choice(self.balancers)
        faults = [
            *[("fail_database", (seconds,))] * 3,
            *[("drop_reloads", (seconds, balancer))] * 3,
            ("fail_registry", (seconds,)),
            ("crash", (seconds, host)),
            ("reboot", (rng.uniform(15, 60), host, rng.random() < 0.5)),
            ("cut_off", (seconds, host)),
            ("cut_power", (rng.uniform(5, 40),)),
            ("restart_daemon", (rng.uniform(0.2, 3), host)),
            ("block_receiver", (seconds, host)),
        ]
        return Action(at, *rng.choice(faults))

    def settings(self, name, folder, edits):
        """Return a host's configuration: the example's files, without what needs a kernel."""
        settings = {"plugins": {}}
        for file in "shop", "alerts", *["balancer"] * (name in self.balancers):
            _merge(settings, tomllib.loads((EXAMPLE / f"{file}.toml").read_text()))
        plugins = settings["plugins"]
        for left_out in "vip", "dns", "http":
            plugins.pop(left_out, None)
        del plugins["runner"]["jobs"]["heartbeat"]
        plugins["runner"]["secret"] = SECRET
        plugins["containers"]["socket"] = SOCKET
        if name in self.balancers:
            plugins["template"]["template"] = str(EXAMPLE / "haproxy.cfg.j2")
            plugins["template"]["target"] = str(folder / "haproxy.cfg")
        if self.is_gentle:
            settings |= {"remote_maint": True, "fail_after": f"{10 * links.ROUND_TRIP}s"}
            db = {"gained": ["gained"], "lost": ["lost"], "sticky": True}
            plugins["owner"] = {"things": {"db": db | {"quorum": f"majority of {len(self.names)}"}}}
        for table in settings, plugins["runner"]["jobs"]["deploy"], plugins.get("template", {}):
            for key in self.without:
                table.pop(key, None)
        settings["expected_instances"]["web"] = len(self.names)
        return settings | {
            "node_name": name,
            "profile": self.profile,
            "retry_join": self.names,
            "retry_interval": "5s",
            "state_dir": str(folder),
            "enable_compression": False,
        }


def _merge(settings, more):
    for key, value in more.items():
        if isinstance(value, dict):
            _merge(settings.setdefault(key, {}), value)
        else:
            settings[key] = value
