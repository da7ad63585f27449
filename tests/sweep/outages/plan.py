"""A plan of a run with outages: the hosts, their configuration, and what breaks for how long."""

import json
from dataclasses import dataclass, field
from random import Random

from tests.plugins.containers.mock_engine import SOCKET
from tests.sweep import links
from tests.sweep.plan import Action

RETURN_TIMEOUT = 150.0
"""The hosts' setting `return_timeout`, in seconds."""
STORY = 360.0
"""Seconds within which all faults begin."""
CHAT = "chat.test"
FEED = "feed.test"
"""The receiver of a table that has events beside `problems`."""
POOL = [f"pool-{number}" for number in range(1, 8)]
"""The instances of the service `pool`: more than a receiver is told of at a time."""
_TABLES = (
    ["member-failed"],
    ["service-changed"],
    ["member-failed", "service-changed"],
    ["member-failed", "member-join", "service-changed"],
)
_FIELDS = "key state severity kind subject cause name service instance summary event health"
JUDGED = json.dumps({name: f"${name}" for name in _FIELDS.split()})
_ABSENCES = ("crash", "reboot", "pause", "restart_daemon", "cut_off")


@dataclass(kw_only=True)
class OutagePlan:
    """A seed draws one (`drawn`), or a file stores it.

    Each step is a method of `Site`. Its first argument is the seconds after which it is undone.
    """

    seed: int
    names: list[str]
    reporters: list[str]
    """The hosts that post to Alertmanager and to the chat."""
    candidates: list[str]
    """The hosts that may hold the resource `db`."""
    apps: list[str]
    """The hosts with an instance of the service `app`, which has a check."""
    engines: dict[str, str]
    """For each host with a container of the service `web`, `docker` or `podman`."""
    worker: str
    """The host that runs the job `backup`."""
    backup_every: float = 30.0
    """Seconds between two occurrences of that job."""
    snapshots: bool = False
    give_up_after: float = 0.0
    """Seconds after which a holder whose start fails lets another try; 0 for never."""
    queue_turn: float | None = None
    """The `give_up_after` of the candidates' resource `queue`, which has a `check`; None if they
    lack that resource."""
    expecting: list[str] = field(default_factory=list)
    """The hosts whose `expected_instances` has all instances of `web` and of `app`."""
    chat: str = "judged"
    """`judged`: the chat gets a post for each problem, with its fields; `slack`: as people do."""
    events: list[str] = field(default_factory=list)
    """What the feed gets beside `problems`; without any, there is no feed."""
    pool: str = ""
    """The host with the instances of `pool`, if any."""
    regions: list[list[str]] = field(default_factory=list)
    """The hosts of each region; without any, all are in one LAN."""
    steps: list[Action] = field(default_factory=list)

    @classmethod
    def drawn(cls, seed, size=None):
        """Return the plan that a seed stands for. Any change here gives seeds another meaning."""
        rng = Random(f"{seed} outages")
        names = [f"n{number}" for number in range(size or rng.choice((3, 4, 4, 5, 6)))]

        def some(*counts):
            return sorted(rng.sample(names, rng.choice(counts)))

        plan = cls(
            seed=seed, names=names, reporters=some(1, 2, 2, 3), candidates=some(3), apps=some(1, 2),
            engines={key: rng.choice(("docker", "docker", "podman")) for key in some(1, 2)},
            worker=rng.choice(names), backup_every=rng.choice((30.0, 30.0, 240.0)),
            snapshots=rng.random() < 0.5,
        )  # fmt: skip
        draws = [plan.draw_outage] * rng.randint(2, 5) + [plan._draw_hindrance] * rng.randint(1, 4)
        for draw in draws:
            step = Action(rng.uniform(0, STORY), *draw(rng))
            if plan._leaves_two_hosts(step):
                plan.steps.append(step)
        plan.give_up_after = rng.choice((0.0, 0.0, 5.0, 60.0))
        if rng.random() < 0.3:
            plan.steps.append(Action(rng.uniform(0, STORY), *plan._draw_split(rng)))
        if rng.random() < 0.5:
            plan.expecting = some(1, 2, len(names))
            at, seconds = rng.uniform(0, STORY), rng.uniform(150, 450)
            victims = rng.choice((sorted(plan.engines), [rng.choice(sorted(plan.engines))]))
            plan.steps.append(Action(at, "remove_containers", (seconds, *victims)))
        if rng.random() < 0.3:
            at, seconds = rng.uniform(0, STORY), rng.uniform(250, 450)
            plan.steps.append(Action(at, "fill_disk", (seconds, rng.choice(names))))
        if rng.random() < 0.3:
            plan.regions = links.draw_regions(rng, names)
        if rng.random() < 0.3:
            arguments = links.draw_slow_link(rng, rng.choice(names))
            plan.steps.append(Action(rng.uniform(0, STORY), "slow_link", arguments))
        if rng.random() < 0.5:
            plan.queue_turn = rng.choice((0.0, 10.0, 10.0, 60.0))
            at, seconds = rng.uniform(0, STORY), rng.uniform(250, 450)
            victims = rng.sample(plan.candidates, rng.choice((2, 3, 3)))
            plan.steps.append(Action(at, "fail_queue", (seconds, *victims)))
        if rng.random() < 0.25:
            plan.pool = rng.choice(names)
            plan.steps.append(Action(rng.uniform(0, STORY), "fail_pool", (rng.uniform(300, 450),)))
        if rng.random() < 0.6:
            plan.events = rng.choice(_TABLES)
            at = max(0.0, rng.choice(plan.steps).at - rng.uniform(0, 10))
            plan.steps.append(Action(at, "stop_feed", (rng.uniform(30, 120),)))
        plan.steps.sort()
        return plan

    def draw_outage(self, rng):
        seconds = rng.uniform(5, 100) if rng.random() < 0.15 else rng.uniform(150, 450)
        host, engine = rng.choice(self.names), rng.choice(sorted(self.engines))
        end = rng.choice(("start", "start", "remove"))
        return rng.choice((
            ("crash", (seconds, host, rng.random() < 0.25)),
            ("reboot", (rng.choice((20.0, seconds + RETURN_TIMEOUT)), host, rng.random() < 0.5)),
            ("fail_check", (seconds, rng.choice(self.apps), "app")),
            ("fail_check", (seconds, host, "disk")),
            ("crash_container", (seconds, engine, end)),
            ("loop_container", (seconds, engine)),
            ("fail_starts", (seconds,)),
            ("fail_job", (seconds,)),
            ("cut_off", (seconds, *rng.sample(self.names, rng.choice((1, 1, 2))))),
            ("deploy", (20.0, rng.choice(self.apps))),
        ))  # fmt: skip

    def _draw_split(self, rng):
        side = rng.sample(self.names, rng.randint(1, len(self.names) // 2))
        flaps, is_one_way = rng.choice((0, 1, 1, 3)), rng.random() < 0.3
        return "split", (rng.uniform(300, 450), flaps, is_one_way, *side)

    def _draw_hindrance(self, rng):
        """Return what must neither hide an outage nor be taken for one that goes on."""
        reporter, seconds = rng.choice(self.reporters), rng.uniform(20, 300)
        return rng.choice((
            ("restart_daemon", (rng.uniform(0.2, 3), reporter)),
            ("restart_daemon", (rng.uniform(0.2, 3), reporter)),
            ("restart_daemon", (rng.uniform(0.2, 3), rng.choice(self.names))),
            ("pause", (seconds, reporter)),
            ("block_receiver", (seconds, reporter)),
            ("block_receiver", (seconds, reporter)),
            ("stop_container", (seconds, rng.choice(sorted(self.engines)))),
            ("deploy", (0.0,)),
            ("cut_power", (rng.uniform(5, 40),)),
        ))  # fmt: skip

    def _leaves_two_hosts(self, step):
        """Whether two hosts always remain: a member that is alone cannot tell who is at fault."""
        absences = [one for one in (*self.steps, step) if one.method in _ABSENCES]
        return all(
            len({key for it in absences for key in _away(it, at=one.at)}) <= len(self.names) - 2
            for one in absences
        )

    def settings(self, name, folder, edits):
        """Return a host's configuration; `edits` counts the changes of the resource's table."""
        db = {
            "gained": ["gained", str(edits)], "lost": ["lost"], "tags": {"db": "yes"},
            "quorum": "majority of 3",
        }  # fmt: skip
        if self.give_up_after:
            db["give_up_after"] = f"{self.give_up_after}s"
        things = {"db": db}
        if self.queue_turn is not None:
            things["queue"] = db | {
                "gained": ["start-queue", str(edits)],
                "lost": ["stop-queue"],
                "check": ["queue"],
                "requires": ["disk"],
                "give_up_after": f"{self.queue_turn}s",
            }
        plugins = {
            "owner": {"things": things},
            "health": {
                "checks": {"disk": {"command": ["disk"], "interval": "10s"}},
            },
        }
        if name in self.engines:
            plugins["containers"] = {"socket": SOCKET}
        jobs = {}
        if name == self.worker:
            jobs["backup"] = {"command": ["backup"], "every": f"{self.backup_every}s"}
        if name in self.apps:
            jobs["deploy"] = {
                "command": ["deploy"], "unsigned": True, "drain": "app", "healthy_min": 0,
                "healthy_for": "1s", "healthy_timeout": "12s", "drain_delay": "0.5s",
                "drain_timeout": "5s",
            }  # fmt: skip
        if jobs:
            plugins["runner"] = {"jobs": jobs}
        if name in self.reporters:
            plugins["webhook"] = {
                "url": "http://alertmanager.test/api/v2/alerts", "format": "alertmanager",
                "once": True, "once_tags": {"alerts": "yes"},
            }  # fmt: skip
            plugins["chat"] = {
                "plugin": "webhook", "url": f"http://{CHAT}/", "once": True,
                "once_tags": {"alerts": "yes"},
            }  # fmt: skip
            if self.chat == "slack":
                plugins["chat"]["format"] = "slack"
            else:
                plugins["chat"] |= {"body": JUDGED, "events": ["problems"]}
            if self.events:
                events = ["problems", *self.events]
                plugins["feed"] = plugins["chat"] | {"url": f"http://{FEED}/", "events": events}
        expected = {"web": len(self.engines), "app": len(self.apps)}
        roles = {"db": self.candidates, "alerts": self.reporters}
        app = {"port": 81, "check": {"command": ["app"], "interval": "10s"}}
        services = {"app": app} if name in self.apps else {}
        for id_ in POOL if name == self.pool else ():
            check = {"command": [id_], "interval": "10s"}
            services[id_] = {"name": "pool", "port": 8000 + POOL.index(id_), "check": check}
        return {
            "node_name": name, "retry_join": self.names, "retry_interval": "5s",
            "tags": {tag: "yes" for tag, hosts in roles.items() if name in hosts},
            "services": services,
            "expected_instances": expected if name in self.expecting else {},
            "return_timeout": f"{RETURN_TIMEOUT}s",
            "state_dir": str(folder), "enable_compression": False, "plugins": plugins,
        }  # fmt: skip


def _away(absence, at):
    """Return the hosts that a step keeps away at a time."""
    seconds, *rest = absence.arguments
    return [it for it in rest if isinstance(it, str)] if 0 <= at - absence.at <= seconds + 5 else []
