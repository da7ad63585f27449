"""`Story`: sends user events while faults begin at random moments, and then asks the judges."""

import logging
from collections import Counter
from inspect import getmodule
from random import Random
from typing import NamedTuple

from tests.plugin_host.stories.fleet import Fleet
from tests.plugin_host.stories.record import Setup

SIZE_MAX = 6
REST_MAX = 3000
"""Seconds in which the calls must end after the last fault."""


class Violation(NamedTuple):
    invariant: str
    judge: str
    what: str


def judged(record, judges):
    """Return what the judges find. Each is in the module of its invariant."""
    found = [
        Violation(getmodule(judge).INVARIANT, judge.__name__, what)
        for judge in judges
        for what in judge(record)
    ]
    for each in found:
        record.note("VIOLATION", *each)
    return found


class Story:
    """A subclass says which steps are drawn, and who judges."""

    once: bool
    sizes: range
    steps: dict[str, int]
    """The weight of each step."""
    judges: list
    fleet_type = Fleet
    coalesces = True
    """Whether some events may be replaced by newer ones."""

    def __init__(self, seed):
        self.seed, self.rng = seed, (rng := Random(f"{type(self).__name__} {seed}"))
        self.setup = Setup(
            size=rng.choice(self.sizes),
            once=self.once,
            durable=not self.once or rng.random() < 0.6,
            own_process=rng.random() < 0.15,
            event_retries=rng.choice([0, 0, 2]),
            hook_timeout=rng.choice([20, 100]),
            hook_time=rng.choice([0.05, 0.5, 3]),
            has_snapshots=rng.random() < 0.8,
            rejoins_after_leave=rng.random() < 0.6,
            joining=rng.choice(["start_join", "retry_join", "replay"]),
            slow_share=Random(f"{seed} disk").choice([0, 0, 0.05, 0.3]),
        )

    def play(self):
        """Return the violations of the invariants."""
        with self.fleet_type(self.setup, self.seed) as self.fleet:
            self.record = self.fleet.record
            self.tell()
            self._come_to_rest()
            return judged(self.record, self.judges)

    @property
    def diary(self):
        return "\n".join(self.record.diary)

    def tell(self):
        """Take the steps. Events are sent around each, and none waits for the one before."""
        rng, fleet = self.rng, self.fleet
        for step in rng.choices(list(self.steps), list(self.steps.values()), k=rng.randint(5, 10)):
            member, lead = rng.choice(fleet.serving or fleet.down or fleet.up), rng.uniform(0, 3)
            for _ in range(rng.randint(1, 4)):
                delay = rng.choice([lead - 0.001, lead - rng.random(), rng.uniform(0, 12)])
                fleet.sim.after(max(0, delay), self._send, member, Random(rng.random()))
            fleet.run(lead)
            self._take(step, member, Random(rng.random()))
            fleet.run(rng.choice([0.01, 0.5, 2, 6, 15, 30]))
        fleet.run(rng.choice([12, 12, 90]))

    def _send(self, favorite, rng):
        """The sender has an event first, and so tends to make the call."""
        fleet = self.fleet
        if not fleet.serving:
            return
        is_favored = favorite in fleet.serving and rng.random() < 0.6
        member = favorite if is_favored else rng.choice(fleet.serving)
        name = rng.choice(["deploy", "deploy", "flush", "job", "job"])
        event = fleet.send(member, name, coalesces=self.coalesces and name != "job")
        if (luck := rng.random()) < 0.12:
            (fleet.hooks.poisoned if luck < 0.04 else fleet.hooks.flaky).add(event)

    def _take(self, step, member, rng):
        fleet, seconds = self.fleet, rng.choice([3, 10, 25, 90])
        down_for = rng.choice([0.1, 0.5, 3, 20, 60])
        if member not in fleet.serving:
            return
        match step:
            case "stop" | "leave":
                fleet.stop(member, leaves=step == "leave", down_for=down_for)
            case "kill":
                fleet.kill(rng.choice([member, *fleet.up]), down_for=down_for)
            case "stop all":
                for each in fleet.serving:
                    fleet.stop(each, down_for=down_for + rng.random())
            case "kill all":
                for each in fleet.up:
                    fleet.kill(each, down_for=down_for + rng.random())
            case "reload":
                fleet.reload(member)
            case "add" if len(fleet.up + fleet.down) < SIZE_MAX:
                fleet.add()
            case "cut":
                fleet.cut({member, rng.choice([member, *fleet.up])}, seconds)
            case "loss":
                fleet.lose_packets(rng.choice([0.05, 0.2]), seconds)
            case "fails" | "hangs" | "crawls" | "postpones" | "cannot start":
                self._afflict(member, step, rng)

    def _afflict(self, member, trouble, rng):
        fleet, seconds = self.fleet, rng.choice([10, 40, 150])
        fleet.record.note(member, f"{trouble.upper()} for {seconds} s")
        fleet.hooks.afflict(member, trouble, seconds)
        if trouble == "cannot start":
            fleet.reload(member)
        if trouble == "fails":  # it takes several events to tell a broken member from bad luck
            for number in range(rng.choice([0, 8])):
                fleet.sim.after(4 * number, self._send, member, Random(rng.random()))

    def _come_to_rest(self):
        """Cure the hooks, and wait until all members are back and have nothing more to do."""
        fleet, record = self.fleet, self.record
        record.note("ALL HOOKS ARE CURED")
        fleet.hooks.cure()
        give_up, length = fleet.sim.now + REST_MAX, None
        while fleet.sim.now < give_up and (length != len(record.diary) or not self._is_idle()):
            length = len(record.diary)
            fleet.run(20)

    def _is_idle(self):
        fleet, now = self.fleet, self.fleet.sim.now
        lives = [it for it in self.record.lives if it.ended > now]
        return (
            not (fleet.down or fleet.sim.network.is_disturbed)
            and fleet.sim.all_list_all()
            and all(it.runs(now - 10, now) and not it.statuses[-1].waiting for it in lives)
            and all(it.ended < now for it in self.record.calls)
        )


def main(recipe, first, last):
    """Play some seeds and print their violations; for a single seed, also its diary."""
    logging.getLogger().addHandler(logging.NullHandler())
    totals = Counter()
    for seed in range(first, last + 1):
        violations = (story := recipe(seed)).play()
        if first == last:
            print(story.diary)
        for each in {it.judge: it for it in reversed(violations)}.values():
            print(seed, *each, sep=": ", flush=True)
        totals.update(
            stories=1,
            failed=bool(violations),
            events=len(story.record.events),
            successes=sum(it.has_worked for it in story.record.calls),
            repeats=story.record.repeats(),
        )
    print(dict(totals))
    return bool(totals["failed"])
