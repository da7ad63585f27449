"""What a seed stands for: the machines, their configuration, and what happens to them."""

from random import Random
from typing import NamedTuple

from serfd.sim.faults import Kind, draw_faults
from tests.sweep.outputs import OUTPUTS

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
NAME = "cluster.test"
"""The name that has the addresses of all machines."""


class Errand(NamedTuple):
    """Something that an operator does, also during a fault: a method of `Fleet`."""

    at: float
    method: str
    arguments: tuple


class Plan:
    def __init__(self, seed, size=None):
        self.seed = seed
        rng = Random(f"{seed} plan")
        drawn = rng.randint(*rng.choices(list(SIZES), list(SIZES.values()))[0])
        self.names = names = [f"n{number}" for number in range(size or drawn)]
        self.is_gentle = rng.random() < 0.3
        self.seconds = rng.choice((40, 40, 40, 100))
        self.snapshots = rng.random() < 0.5
        self.join = rng.choice(([NAME], names)) if len(names) < 10 else names[:5]
        self.candidates = sorted(rng.sample(names, rng.choice((3, 3, 5)) if names[4:] else 3))
        self.backends = sorted(rng.sample(names, rng.randint(2, len(names))))
        self.checked = rng.choice(self.backends)
        """The backend that has a health check."""
        self.outputs = {name: rng.choice(sorted(OUTPUTS)) for name in names}
        self.acting = names if rng.random() < 0.1 else self.candidates
        """The machines that have the plugins owner, runner and webhook."""
        self.has_quorum = rng.random() < (0.4 if self.is_gentle else 0.9)
        self.sticky = rng.random() < 0.4
        self.prefer = rng.sample(self.candidates, rng.choice((0, 1, 2)))
        self.takes = {
            "gained": rng.choice((0.05, 1.0, 4.0)),
            "lost": rng.choice((0.05, 1.0, 2.8 if self.has_quorum else 9.0)),
            "once": rng.choice((0.05, 3.0)),
            "long": 2.5 * TURN,
            "check": 0.05,
        }
        """The seconds that each program runs."""
        self.durable = rng.random() < 0.5
        self.loses_power = rng.random() < 0.5
        """Whether a crash ends the machine's programs too, or only its daemon."""
        self.late = rng.sample(names, rng.random() < 0.3)
        """The machine that joins during the story, if any."""
        can_split = self.join == [NAME] and len(names) >= 4 and not self.late
        self.half = names[:2] if can_split and rng.random() < 0.05 else []
        """Machines that find only each other behind the name during the warm-up."""
        self.steps = [] if self.half else sorted(self._draw_steps(rng), key=lambda step: step.at)
        self.fast = rng.choice((self.candidates, names[:1])) if rng.random() < 0.06 else []
        """The machines with `fail_after`."""
        self.declares = rng.random() < 0.4
        """Whether backends declare their service, which others then fetch, or have a role."""
        self.settle = "10s"
        if self.steps and not self.is_gentle and rng.random() < 0.1:
            worst = rng.choice(("cut_off_during_start", "cut_off_and_restart_voters"))
            self.steps.append(Errand(rng.uniform(0, 15), worst, ()))
            # Neither `settle` nor the end of `gained` may be what keeps two holders apart.
            self.settle, self.takes["gained"] = "1s", 7.0

    def __str__(self):
        return "\n".join(f"{key}: {value}" for key, value in vars(self).items() if key != "steps")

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
                yield Errand(at, "restart_daemon", (rng.choice((fault.who[0], victims[0])), 0.5))
                yield Errand(fault.at + fault.lasts, "send_event", (fault.who[0],))
        for name in self.late:
            yield Errand(rng.uniform(0, self.seconds), "restart", (name,))
        for at in moments(1):
            yield Errand(at, "restart_daemon", (rng.choice(victims), rng.uniform(0.2, 3)))
        for at in moments(2):
            changed = rng.choice(("", "owner", "runner", "webhook"))
            yield Errand(at, "reload", (rng.choice(victims), changed))
        for at in moments(6):
            yield Errand(at / 2 + self.seconds / 2, "send_event", (rng.choice(victims),))
        if rng.random() < 0.3:
            yield Errand(rng.uniform(0, 10), "stop_receiver", (rng.uniform(5, self.seconds),))
        if rng.random() < 0.15:
            yield Errand(
                rng.uniform(0, 10), "spoil_file", (rng.choice(victims), rng.random() < 0.5)
            )
        if len(others) > 3 and not self.is_gentle and rng.random() < 0.3:
            yield Errand(rng.uniform(0, 10), "lose_rack", tuple(others[1:]))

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
        plugins = OUTPUTS[self.outputs[name]].tables(folder)
        if name in self.acting:
            plugins |= self._acting(edits)
        if name == self.checked:
            plugins["health"] = {"checks": {"web": {"command": ["check"], "interval": "10m"}}}
        return {
            "node_name": name, "tags": tags, "retry_join": self.join, "retry_interval": "5s",
            "state_dir": str(folder), "enable_compression": False, "plugins": plugins, **more,
        }  # fmt: skip

    def _acting(self, edits):
        among = {"db": "yes"}
        thing = {
            "gained": ["gained", str(edits["owner"])], "lost": ["lost"], "tags": among,
            "quorum": f"majority of {len(self.candidates)}" if self.has_quorum else 0,
            "sticky": self.sticky, "prefer": self.prefer, "settle": self.settle,
        }  # fmt: skip
        job = {"every": f"{TURN}s", "tags": among, "timeout": f"{60 + edits['runner']}s"}
        jobs = {
            "once": {**job, "command": ["once"], "once": True},
            "long": {**job, "command": ["long"]},
        }
        webhook = {
            "url": "http://receiver.test/", "events": ["user:alert", "member-failed"],
            "once": True, "once_tags": among, "durable": self.durable, "hook_timeout": "10m",
            "headers": {"Edit": str(edits["webhook"])},
        }  # fmt: skip
        return {"owner": {"things": {"db": thing}}, "runner": {"jobs": jobs}, "webhook": webhook}
