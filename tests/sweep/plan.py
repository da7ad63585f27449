"""A plan of a run: the machines, their configuration, and what happens to them."""

from dataclasses import dataclass, field
from itertools import permutations
from math import inf
from random import Random
from typing import NamedTuple

from serfd.sim.faults import Fault, Kind, draw_faults
from tests.sweep import deploys, links, mirrors
from tests.sweep.outputs import FILTERED, OUTPUTS

SIZES = {(3, 3): 400, (4, 5): 480, (6, 9): 100, (10, 20): 16, (21, 50): 4}
"""Of 1,000 runs, how many have a number of machines in this range."""
ROUGH = (
    Kind.CRASH, Kind.BOUNCE, Kind.PAUSE, Kind.SLOW, Kind.DEAF, Kind.MUTE, Kind.PARTITION, Kind.LOSS,
    Kind.LEAVE, Kind.RETURN, Kind.TAG, Kind.JUMBLE, Kind.NO_STREAMS, Kind.STALE_DISK,
    Kind.MASS_RESTART,
)  # fmt: skip
GENTLE = (Kind.LEAVE, Kind.RETURN, Kind.TAG)
"""With these alone, the network is healthy, and more is promised."""
WARM_UP = 15.0
"""Seconds before the first fault."""
TURN = 10
"""Seconds between two turns of a job."""
FOUND = 10.0
"""Seconds in which the others find a node that has crashed and started again."""
DRIFT = 0.0025
"""By how much a clock may be fast or slow: two differ by as much as the leases tolerate."""
NAME = "cluster.test"
"""The name that has the addresses of all machines."""


class Action(NamedTuple):
    """Something that an operator does, also during a fault: a method of `Fleet`."""

    at: float
    method: str
    arguments: tuple


@dataclass(kw_only=True)
class Plan:
    """A seed draws one (`drawn`), or a file stores it. Give a new field a default that is off."""

    seed: int
    """The seed of chance during the run: latencies, lost packets, and the nodes' own choices."""
    names: list[str]
    is_gentle: bool = False
    """Whether the network stays healthy."""
    seconds: int
    """How long steps may happen, after the warm-up."""
    snapshots: bool = False
    join: list[str]
    candidates: list[str]
    """The machines that may own the resource, run the jobs and post."""
    backends: list[str]
    checked: str
    """The backend that has a health check."""
    outputs: dict[str, str]
    """How each machine lists the backends: a key of `OUTPUTS`."""
    has_defaults: bool = False
    """Whether the outputs and the webhook lack the keys that have a default."""
    acting: list[str]
    """The machines that have the plugins owner, runner and webhook."""
    has_quorum: bool = False
    job_has_quorum: bool = False
    """Whether the job `once` has one too."""
    sticky: bool = False
    prefer: list[str] = field(default_factory=list)
    takes: dict[str, float]
    """The seconds that each program runs."""
    durable: bool = False
    """The webhook's key, unless the plan `has_defaults`."""
    loses_power: bool = False
    """Whether a crash ends the machine's programs too, or only its daemon."""
    late: list[str] = field(default_factory=list)
    """The machine that joins during the run, if any."""
    half: list[str] = field(default_factory=list)
    """Machines that find only each other behind the name during the warm-up."""
    fast: list[str] = field(default_factory=list)
    """The machines with `fail_after`."""
    declares: bool = False
    """Whether backends declare their service, which others then fetch, or have a role."""
    settle: str = "10s"
    minds_health: bool = False
    """Whether a candidate that is critical or in maintenance must not hold."""
    rates: dict[str, float] = field(default_factory=dict)
    """How fast the monotonic clocks of some machines run."""
    witness: str = ""
    """The candidate that only votes on the resource, without having its settings."""
    has_follower: bool = False
    """Whether a second resource follows the first. Its programs are `up` and `down`."""
    scores: dict[str, int] = field(default_factory=dict)
    """What each machine's `rank` program prints, if the resource has one."""
    deployed: list[str] = field(default_factory=list)
    """The machines with a container of the service that `deploys` works on."""
    balancers: list[str] = field(default_factory=list)
    """The machines that keep a file of that service."""
    healthy_min: int = 1
    at_once: int = 1
    renames: bool = False
    """Whether a deploy's new container has another id."""
    converges: bool = False
    """Whether deploys are signed, and machines that differ from the last success catch up."""
    retries: bool = False
    """Whether they repeat an attempt that has failed."""
    stable_for: float = 0.0
    requires: bool = False
    """Whether the resource requires that service, which some candidates may lack."""
    give_up_after: float = 0.0
    wait_for_restart: float = 0.0
    mirrors: dict[str, str] = field(default_factory=dict)
    """The machines with a user's plugin or scripts that mirror the members, and of which kind."""
    movers: list[str] = field(default_factory=list)
    """The machines that have another address after each restart."""
    steps: list[Fault | Action] = field(default_factory=list)

    @classmethod
    def drawn(cls, seed, size=None):
        """Return the plan that a seed stands for. Any change here gives seeds another meaning."""
        rng = Random(f"{seed} plan")
        drawn = rng.randint(*rng.choices(list(SIZES), list(SIZES.values()))[0])
        names = [f"n{number}" for number in range(size or drawn)]
        plan = cls(
            seed=seed,
            names=names,
            is_gentle=(is_gentle := rng.random() < 0.3),
            seconds=rng.choice((40, 40, 40, 100)),
            snapshots=rng.random() < 0.5,
            join=rng.choice(([NAME], names)) if len(names) < 10 else names[:5],
            candidates=(
                candidates := sorted(rng.sample(names, rng.choice((3, 3, 5)) if names[4:] else 3))
            ),
            backends=(backends := sorted(rng.sample(names, rng.randint(2, len(names))))),
            checked=rng.choice(backends),
            outputs={name: rng.choice(sorted(OUTPUTS)) for name in names},
            acting=names if rng.random() < 0.1 else candidates,
            has_quorum=(has_quorum := rng.random() < (0.4 if is_gentle else 0.9)),
            sticky=rng.random() < 0.4,
            prefer=rng.sample(candidates, rng.choice((0, 1, 2))),
            takes={
                "gained": rng.choice((0.05, 1.0, 4.0)),
                "lost": rng.choice((0.05, 1.0, 2.8 if has_quorum else 9.0)),
                "once": rng.choice((0.05, 3.0)),
                "long": 2.5 * TURN,
                "check": 0.05,
            },
            durable=rng.random() < 0.5,
            loses_power=rng.random() < 0.5,
            late=rng.sample(names, 1 if rng.random() < 0.3 else 0),
        )
        can_split = plan.join == [NAME] and len(names) >= 4 and not plan.late
        if can_split and rng.random() < 0.05:
            plan.half = names[:2]
        else:
            plan.steps = sorted(plan._draw_steps(rng), key=lambda step: step.at)
        plan.declares = rng.random() < 0.4
        if plan.steps and not is_gentle and rng.random() < 0.1:
            worst = rng.choice(("cut_off_during_start", "cut_off_and_restart_voters"))
            plan.steps.append(Action(rng.uniform(0, 15), worst, ()))
            # Neither `settle` nor the end of `gained` may be what keeps two holders apart.
            plan.settle, plan.takes["gained"] = "1s", 7.0
        plan.job_has_quorum = has_quorum and Random(f"{seed} job").random() < 0.5
        plan.has_defaults = Random(f"{seed} defaults").random() < 0.9
        plan._add_mishaps(Random(f"{seed} mishaps"))
        plan._add_operators(Random(f"{seed} operators"))
        plan._add_deploys(Random(f"{seed} deploys"))
        plan._add_bad_timing(Random(f"{seed} timing"))
        plan._add_fitness(Random(f"{seed} fitness"))
        plan._add_missed_deploys(Random(f"{seed} versions"))
        plan._add_bad_deploy(Random(f"{seed} brakes"))
        plan.mirrors, steps = mirrors.draw(plan, Random(f"{seed} mirrors"))
        plan.steps += map(Action._make, steps)
        plan._add_moves(Random(f"{seed} moves"))
        plan._add_slow_link(Random(f"{seed} links"))
        if plan.join != [NAME] and plan._has_start_without_a_way_in():
            plan.join = names
        return plan

    def _has_start_without_a_way_in(self):
        """Whether a node that remembers no member starts while its whole join list is out.

        Nothing that it has or can reach tells it that there is a cluster. A node that has crashed
        is found by the others, unless it meets a second such node first.
        """
        outages, starts, sought = [], [], []
        for step in self.steps:
            match step:
                case Fault(at=at, kind=Kind.CRASH | Kind.LEAVE, who=who):
                    outages.append((who, at, inf))
                case Action(at, "lose_rack", who):
                    outages.append((who, at, inf))
                case Action(at, "restart", who):
                    outages.append((who, 0.0, at))
                    starts.append(at)
                case Action(at, "restart_daemon", (key, lasts)) if not self.snapshots:
                    sought.append(((key,), at, at + lasts))
                case Fault(at=at, kind=kind, who=who, lasts=lasts) if kind is not Kind.TAG:
                    outages.append((who, at, at + lasts))
                    if kind is Kind.RETURN or (kind is Kind.MASS_RESTART and not self.snapshots):
                        starts.append(at + lasts)
                    elif kind is Kind.STALE_DISK or (kind is Kind.BOUNCE and not self.snapshots):
                        sought.append((who, at, at + lasts))
        for (first, since, back), (second, _, at) in permutations(sought, 2):
            if first != second and back <= at <= back + FOUND:
                outages += [(first, since, at), (second, at, at)]
                starts.append(at)
        return any(
            {key for who, since, until in outages if since <= at <= until for key in who}
            >= set(self.join)
            for at in starts
        )

    def _add_mishaps(self, rng):
        if rng.random() < 1 / 3:
            self.fast = rng.choice((self.candidates, self.candidates, self.names, self.names[:1]))
        self.minds_health = rng.random() < 0.5
        if rng.random() < 0.2:
            self.rates = {key: 1 + rng.choice((-DRIFT, DRIFT)) for key in self.candidates}
        if not self.half:
            count = rng.choice((0, 1, 1, 2))
            self.steps += [self._draw_mishap(rng) for _ in range(count)]

    def _add_operators(self, rng):
        others = [key for key in self.candidates if key not in self.prefer]
        if rng.random() < 0.2 and self.has_quorum:
            self.witness = rng.choice(others)
        self.has_follower = rng.random() < 0.2
        if rng.random() < 0.2:
            self.scores = {key: rng.randrange(4) for key in self.candidates}
        for _ in range(0 if self.half else rng.choice((0, 0, 1, 2))):
            at, key = rng.uniform(0, self.seconds * 0.8), rng.choice(self.candidates)
            if rng.random() < 0.6:
                self.steps.append(Action(at, "move", (rng.choice(self.names), key)))
            else:
                self.steps.append(Action(at, "drain", (rng.uniform(1, self.seconds - at), key)))

    def _add_bad_timing(self, rng):
        """Add what needs a moment that chance rarely hits."""
        if not (self.half or self.is_gentle or self.loses_power) and rng.random() < 0.3:
            arguments = rng.choice(("gained", "lost")), rng.uniform(0.2, 3)
            self.steps.append(Action(rng.uniform(0, self.seconds / 2), "crash_during", arguments))
        if not self.half and rng.random() < (0.5 if self.is_gentle else 0.1):
            keys = [key for key in self.candidates if key != self.witness]
            arguments = 20.0, rng.choice((0.0, 0.03, 0.5, 2.0)), *rng.sample(keys, len(keys))
            self.steps.append(Action(rng.uniform(0, 10), "drain_all", arguments))

    def _add_fitness(self, rng):
        """Add the settings that move a resource or keep it in place, and what brings them about."""
        self.requires = rng.random() < 0.5 and bool(self.deployed)
        if rng.random() < 0.2 and not self.half:
            self.give_up_after = rng.choice((2.0, 6.0))
            at = rng.uniform(0, self.seconds / 2)
            arguments = rng.uniform(1, self.seconds - at), "gained", "fails"
            self.steps.append(Action(at, "spoil_program", arguments))
        if rng.random() < 0.2 and not self.half:
            self.wait_for_restart = rng.choice((5.0, 20.0))
            at, seconds = rng.uniform(0, self.seconds * 0.7), rng.choice((0.5, 3.0, 10.0))
            self.steps.append(Action(at, "restart_holder", (seconds,)))

    def _add_deploys(self, rng):
        if self.half or rng.random() >= 0.4:
            return
        self.deployed = sorted(rng.sample(self.names, min(len(self.names), rng.randint(2, 4))))
        self.balancers = sorted(rng.sample(self.names, 2))
        self.healthy_min = rng.choice((1, len(self.deployed) - 1))
        self.at_once, self.renames = rng.choice((1, 1, 2)), rng.random() < 0.5
        self.takes["deploy"] = rng.choice((1.0, 3.0))
        for at in range(0, self.seconds - 10, 18):
            effect = rng.choice((deploys.GOOD, deploys.CRASHES, deploys.FAILS))
            arguments = rng.choice(self.names), effect, rng.choice(self.deployed)
            self.steps.append(Action(at + rng.uniform(0, 8), "deploy", arguments))
        for method, longest in ("drain_service", 30), ("restart_container", 5):
            for _ in range(rng.randint(0, 2)):
                arguments = rng.uniform(1, longest), rng.choice(self.deployed)
                self.steps.append(Action(rng.uniform(0, self.seconds - 5), method, arguments))

    def _add_missed_deploys(self, rng):
        """After the story, add a deploy that a machine misses, or one on each of two sides."""
        if not self.deployed or self.is_gentle or rng.random() >= 0.6:
            return
        self.converges, at = True, self.seconds + 5.0
        keys = rng.sample(self.deployed, len(self.deployed))
        others = [name for name in self.names if name not in keys[:2]]
        self.healthy_min = min(self.healthy_min, len(keys) - 2)
        if others[1:] and rng.random() < 0.7:
            self.healthy_min = 0
            self.steps.append(Fault(at, Kind.PARTITION, (keys[0], others[-1]), lasts=55.0))
            for key, delay in zip(keys, rng.sample((30, 40), 2), strict=False):
                self.steps.append(Action(at + delay, "deploy", (key, deploys.GOOD)))
        else:
            self.steps.append(Fault(at, Kind.BOUNCE, (keys[0],), lasts=rng.choice((35.0, 55.0))))
            self.steps.append(Action(at + 30, "deploy", (keys[1], deploys.GOOD)))
        self.seconds += 65
        for secret in "", deploys.SECRET.upper():
            arguments = rng.choice(self.names), secret
            self.steps.append(Action(rng.uniform(0, self.seconds), "forge_deploy", arguments))

    def _add_bad_deploy(self, rng):
        """After all that, add a good deploy, and one that needs the brakes."""
        if not self.converges:
            return
        at, key = self.seconds + 15.0, rng.choice(self.deployed)
        self.steps.append(Action(at, "deploy", (key, deploys.GOOD)))
        at += 35
        match rng.choice(("stop", "death", "refusal")):
            case "stop":
                arguments = key, deploys.GOOD
                self.steps.append(Action(at + rng.uniform(0.2, 10), "stop_deploy", (key,)))
            case "death":
                self.stable_for, arguments = (
                    deploys.LIFETIME + 2,
                    (key, deploys.DIES, *self.deployed),
                )
            case "refusal":
                arguments = key, deploys.REFUSED, rng.choice(self.deployed[1:])
        is_refused = deploys.REFUSED in arguments
        self.steps.append(Action(at, "deploy", arguments))
        if rng.random() < 0.3:
            arguments = rng.choice(self.deployed), rng.uniform(0.2, 3)
            self.steps.append(Action(at + rng.uniform(5, 30), "restart_daemon", arguments))
        self.retries = rng.random() < 0.6
        if self.retries and is_refused:
            self.steps.append(Action(at + rng.uniform(20, 80), "repair_registry", ()))
        self.seconds += 90

    def _add_moves(self, rng):
        """Let one or two machines restart or leave, and come back at other addresses."""
        if self.half or rng.random() >= 0.4:
            return
        self.movers = sorted(rng.sample(self.names, rng.randint(1, 2)))
        for key in self.movers * rng.randint(1, 2):
            at, seconds = rng.uniform(0, self.seconds - 15), rng.uniform(0.2, 10)
            if rng.random() < 0.5:
                self.steps.append(Action(at, "restart_daemon", (key, seconds)))
            else:
                self.steps.append(Fault(at, Kind.RETURN, (key,), lasts=seconds))

    def _add_slow_link(self, rng):
        """Add a minute of long round trips, for which the plans' `fail_after` is too short."""
        has_lag = any(isinstance(it, Fault) and it.kind is Kind.SLOW for it in self.steps)
        if not (self.fast or self.half or has_lag) and rng.random() < 0.25:
            arguments = links.draw_slow_link(rng, rng.choice(self.deployed or self.candidates))
            self.steps.append(Action(rng.uniform(0, self.seconds - 30), "slow_link", arguments))

    def _draw_mishap(self, rng):
        at = rng.uniform(0, self.seconds * 0.7)
        rest = self.seconds - at
        seconds = rng.choice((rest, rng.uniform(1, rest)))
        key, *others = rng.sample(self.candidates, len(self.candidates))
        some = others[: rng.randint(1, len(others))]
        mishaps = [("maintain", key)]
        if not self.is_gentle:
            mishaps += [
                ("cut_links", key, *some),
                ("cut_links_both_ways", key, *some),
                ("cut_holder_from_candidates",),
                ("block_udp", key),
                ("suspend", key),
                ("spoil_program", rng.choice(("gained", "lost")), rng.choice(("fails", "hangs"))),
                ("fill_disk", key),
                ("set_clock", key, rng.choice((-1, 1)) * rng.choice((3, 45, 7200))),
            ]
        method, *arguments = rng.choice(mishaps)
        return Action(at, method, (seconds, *arguments))

    def _draw_steps(self, rng):
        # In a large cluster, faults that are spread evenly would hardly ever hit a candidate.
        others = [name for name in self.names if name not in self.candidates]
        victims = self.candidates + others[:3]
        kinds = GENTLE if self.is_gentle else ROUGH
        faults = draw_faults(
            rng, victims, seconds=self.seconds, every=self.seconds / 3, kinds=kinds
        )
        yield from faults

        def moments(most):
            return [rng.uniform(0, self.seconds) for _ in range(rng.randint(0, most))]

        for fault in faults:
            if fault.kind in (Kind.PARTITION, Kind.DEAF) and rng.random() < 0.4:
                at = fault.at + rng.uniform(0, fault.lasts)
                yield Action(at, "restart_daemon", (rng.choice((fault.who[0], victims[0])), 0.5))
                yield Action(fault.at + fault.lasts, "send_event", (fault.who[0],))
        for name in self.late:
            yield Action(rng.uniform(0, self.seconds), "restart", (name,))
        for at in moments(1):
            yield Action(at, "restart_daemon", (rng.choice(victims), rng.uniform(0.2, 3)))
        for at in moments(2):
            changed = rng.choice(("", "owner", "runner", "webhook"))
            yield Action(at, "reload", (rng.choice(victims), changed))
        for at in moments(6):
            yield Action(at / 2 + self.seconds / 2, "send_event", (rng.choice(victims),))
        if rng.random() < 0.3:
            yield Action(rng.uniform(0, 10), "stop_receiver", (rng.uniform(5, self.seconds),))
        if rng.random() < 0.15:
            yield Action(
                rng.uniform(0, 10), "spoil_file", (rng.choice(victims), rng.random() < 0.5)
            )
        if len(others) > 3 and not self.is_gentle and rng.random() < 0.3:
            yield Action(rng.uniform(0, 10), "lose_rack", self._draw_rack(others[1:]))

    def _draw_rack(self, bystanders):
        """Return these machines, or the third that has started first or last."""
        third = len(self.names) // 3
        racks = bystanders, bystanders, self.names[:third], self.names[-third:]
        return tuple(Random(f"{self.seed} rack").choice(racks))

    def output_of(self, name):
        outputs = OUTPUTS if self.has_defaults else FILTERED
        return outputs[self.outputs[name]]

    def readers_by_default(self, outputs):
        """Return the machines that have one of these outputs with its default keys."""
        return {name for name in self.names if self.has_defaults and self.outputs[name] in outputs}

    def settings(self, name, folder, edits):
        """Return a machine's configuration; `edits` counts the changes of each plugin's table."""
        tags = {"db": "yes"} if name in self.candidates else {}
        more = {"fail_after": "1s"} if name in self.fast else {}
        if name in self.backends:
            tags["pool"] = "web"
            if self.declares:
                more["services"] = {"web": {"port": 80, "meta": {"slot": name[1:]}}}
            else:
                tags |= {"role": "web", "port": "80"}
        plugins = self.output_of(name).tables(folder)
        if name in self.acting:
            plugins |= self._acting(edits)
        jobs, balancer = deploys.tables(self, name, folder)
        plugins |= balancer | mirrors.tables(self, name, edits)
        if jobs:
            plugins.setdefault("runner", {"jobs": {}})["jobs"] |= jobs
            plugins["runner"] |= {"secret": deploys.SECRET} if self.converges else {}
        if name == self.witness:
            del plugins["owner"]
        if name == self.checked:
            plugins["health"] = {"checks": {"web": {"command": ["check"], "interval": "10m"}}}
        return {
            "node_name": name, "tags": tags, "retry_join": self.join, "retry_interval": "5s",
            "plugin_dirs": [mirrors.FOLDER],
            "state_dir": str(folder), "enable_compression": False, "plugins": plugins, **more,
        }  # fmt: skip

    def _acting(self, edits):
        among = {"db": "yes"}
        thing = {
            "gained": ["gained", str(edits["owner"])], "lost": ["lost"],
            "tags": {**among, "health": "(|passing)"} if self.minds_health else among,
            "sticky": self.sticky, "prefer": self.prefer, "settle": self.settle,
        }  # fmt: skip
        things = {"db": thing}
        if self.has_quorum:
            thing["quorum"] = f"majority of {len(self.candidates)}"
        if self.witness:
            thing["witnesses"] = [self.witness]
        if self.scores:
            thing["rank"] = ["rank"]
        if self.requires:
            thing["requires"] = [deploys.SERVICE]
        for key in "give_up_after", "wait_for_restart":
            if seconds := getattr(self, key):
                thing[key] = f"{seconds}s"
        if self.has_follower:
            things["ip"] = {"gained": ["up"], "lost": ["down"], "follows": "db"}
        job = {"every": f"{TURN}s", "tags": among, "timeout": f"{60 + edits['runner']}s"}
        jobs = {
            "once": {**job, "command": ["once"], "once": True},
            "long": {**job, "command": ["long"]},
        }
        if self.job_has_quorum:
            jobs["once"]["quorum"] = thing["quorum"]
        webhook = {
            "url": "http://receiver.test/", "events": ["user:alert", "member-failed"],
            "once": True, "once_tags": among, "headers": {"Edit": str(edits["webhook"])},
        }  # fmt: skip
        if not self.has_defaults:
            webhook |= {"durable": self.durable, "hook_timeout": "10m", "in_order": False}
        return {"owner": {"things": things}, "runner": {"jobs": jobs}, "webhook": webhook}
