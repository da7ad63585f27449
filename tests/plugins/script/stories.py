"""Seeded stories in which scripts hang and fail amid restarts, reloads and an operator's commands.

.venv/bin/python -m tests.plugins.script.stories FIRST LAST
"""

import logging
import sys
from collections import Counter
from math import inf
from random import Random

from tests.plugin_host.stories.programs import Plan, program_ends
from tests.plugin_host.stories.record import Setup
from tests.plugin_host.stories.script_fleet import WAIT_TIMEOUT, ScriptFleet
from tests.plugin_host.stories.script_runs import JUDGES

STEPS = {
    "send": 12,
    "stop": 2,
    "leave": 1,
    "kill": 2,
    "reload": 2,
    "section": 3,
    "scripts": 2,
    "retry": 1,
    "skip": 1,
    "kill script": 1,
}
"""The weight of each step. n1 sends the events, and n2 suffers the rest."""


class ScriptStory:
    def __init__(self, seed):
        self.seed = seed
        self.rng = rng = Random(f"scripts {seed}")
        self.waits = rng.random() < 0.8
        self.setup = Setup(
            size=2,
            once=self.waits and rng.random() < 0.1,
            durable=rng.random() < 0.6,
            own_process=rng.random() < 0.15,
            event_retries=rng.choice([0, 2]),
            hook_timeout=rng.choice([20, 600]),
            has_snapshots=rng.random() < 0.5,
            joining=rng.choice(["start_join", "replay"]),
        )

    def play(self):
        """Return, by the name of its judge, the first violation of each invariant."""
        rng = self.rng
        with ScriptFleet(self.setup, self.seed, self._plan_for, waits=self.waits) as self.fleet:
            for step in rng.choices(list(STEPS), list(STEPS.values()), k=12):
                self._take(step)
                self.fleet.run(rng.choice([0.3, 0.7, 2, 10, 40]))
            self.fleet.run(WAIT_TIMEOUT + 5)
        found = {judge.__name__: next(judge(self.fleet), None) for judge in JUDGES}
        return {judge: violation for judge, violation in found.items() if violation}

    @property
    def diary(self):
        return "\n".join([f"wait = {self.waits}", *self.fleet.record.diary])

    def _plan_for(self, member, script, event):
        """A second run of a script for an event may end otherwise than the first."""
        rng = Random(f"{self.seed} {member} {script} {event.number} {len(self.fleet.programs)}")
        (seconds,) = rng.choices([0.2, 4, 14, 400], [10, 3, 3, 2 if member == "n2" else 0.3])
        return Plan(seconds, works=rng.random() < 0.8, dying_time=rng.choice([0.05, 5]))

    def _take(self, step):
        fleet, rng = self.fleet, self.rng
        if step == "send":
            fleet.send_and_wait("n1", "deploy", coalesces=False, timeout=WAIT_TIMEOUT)
        if "n2" not in fleet.serving:
            return
        match step:
            case "stop" | "leave":
                fleet.stop("n2", leaves=step == "leave", down_for=rng.choice([1, 5, 60]))
            case "kill":
                fleet.kill("n2", down_for=rng.choice([1, 5]))
            case "reload":
                fleet.reload("n2")
            case "section":
                fleet.toggle_section("n2")
            case "scripts":
                fleet.toggle_scripts("n2")
            case "retry" | "skip" if self.waits:
                states = ("failed",) if step == "retry" else ("failed", "running", "waiting")
                rows = [row for row in fleet.deliveries("n2") if not row.get("in_background")]
                if rows := [row for row in rows if row["payload"] and row["state"] in states]:
                    fleet.change_delivery("n2", step, rng.choice(rows))
            case "kill script":
                for program in fleet.programs:
                    if program.life.member == "n2" and program.ended == inf:
                        program_ends(fleet, program, -9)


def main(first, last):
    """Play some seeds, and print their violations and totals; for a single seed, also its diary."""
    logging.getLogger().addHandler(logging.NullHandler())
    totals = Counter()
    for seed in range(first, last + 1):
        story = ScriptStory(seed)
        violations = story.play()
        if first == last:
            print(story.diary)
        for judge, violation in violations.items():
            print(seed, judge, violation, sep=": ", flush=True)
        fleet = story.fleet
        totals.update(stories=1, violated=bool(violations), programs=len(fleet.programs))
        totals.update(wait.result for wait in fleet.record.waits_of_clients)
        totals.update(looks=len(fleet.looks), notes=sum(bool(look.notes) for look in fleet.looks))
    print(dict(totals))
    return bool(totals["violated"])


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
