"""Seeded stories in which clients wait for events amid failures, restarts, leaves and cuts.

.venv/bin/python -m tests.features.status.overview.wait_stories FIRST LAST
"""

import logging
import sys
from collections import Counter
from math import inf
from random import Random

from tests.plugin_host.stories import answers
from tests.plugin_host.stories.hooks import PLUGIN
from tests.plugin_host.stories.story import Story, Violation

TIMEOUT_MAX = 120


class WaitStory(Story):
    """Begins with a few events in a healthy cluster. Then most senders wait amid the faults."""

    sizes = range(2, 6)
    steps = {  # noqa: RUF012 - it is only read
        "nothing": 6,
        "stop": 4,
        "leave": 4,
        "kill": 3,
        "stop all": 1,
        "kill all": 1,
        "reload": 2,
        "add": 2,
        "cut": 3,
        "loss": 3,
        "fails": 2,
        "hangs": 1,
        "postpones": 1,
        "cannot start": 1,
    }
    judges = (answers.false_successes, answers.false_failures)

    def __init__(self, seed):
        rng = Random(f"options {seed}")
        self.once = rng.random() < 0.3
        super().__init__(seed)
        self.setup = self.setup._replace(durable=rng.random() < 0.5)
        self.healthy_waits = []

    def play(self):
        violations = super().play()
        for fault in filter(None, map(answers.slow_or_wrong_in_health, self.healthy_waits)):
            violations.append(Violation(answers.INVARIANT, "slow_or_wrong_in_health", fault))
        return violations

    def tell(self):
        fleet = self.fleet
        for coalesces in (True, False):
            member = self.rng.choice(fleet.serving)
            wait = fleet.send_and_wait(member, "deploy", coalesces=coalesces, timeout=TIMEOUT_MAX)
            self.healthy_waits.append(wait)
            while wait.ended == inf and fleet.sim.now < wait.began + 2 * TIMEOUT_MAX:
                fleet.run(1)
        super().tell()

    def _send(self, favorite, rng):
        fleet = self.fleet
        if not fleet.serving:
            return
        name = rng.choice(["deploy", "flush", "job", "job"])
        wait = fleet.send_and_wait(
            rng.choice(fleet.serving),
            name,
            coalesces=name != "job",
            timeout=rng.choice([3, 30, TIMEOUT_MAX]),
            plugin=rng.choice(["", PLUGIN]),
        )
        if rng.random() < 0.1:
            rng.choice([fleet.hooks.poisoned, fleet.hooks.flaky]).add(wait.event)

    def _come_to_rest(self):
        """Only the answers are judged, so it suffices that each wait has had its time."""
        self.fleet.hooks.cure()
        end = self.fleet.sim.now + TIMEOUT_MAX + 5
        while self.fleet.sim.now < end and any(map(self._is_open, self.record.waits_of_clients)):
            self.fleet.run(5)

    def _is_open(self, wait):
        life = self.record.life_of(wait.member, wait.began)
        return wait.ended == inf and life is not None and life.ended == inf


def main(first, last, recipe=WaitStory):
    """Play some seeds, and print their violations and totals; for a single seed, also its diary."""
    logging.getLogger().addHandler(logging.NullHandler())
    totals = Counter()
    for seed in range(first, last + 1):
        story = recipe(seed)
        violations = story.play()
        if first == last:
            print(story.diary)
        for violation in violations:
            print(seed, violation.judge, violation.what, sep=": ", flush=True)
            totals[violation.judge] += 1
        totals.update(stories=1, violations=len(violations), healthy=len(story.healthy_waits))
        for wait in story.record.waits_of_clients:
            totals[wait.result or "the daemon has ended"] += 1
            totals["succeeded without a stranger"] += _lacks_stranger(story.record, wait)
    print(dict(totals))
    return bool(totals["violations"])


def _lacks_stranger(record, wait):
    """Whether a success rests on the exception for members that the sender does not know."""
    if wait.result != "succeeded" or record.setup.once:
        return False
    running = {life.member for life in record.lives if life.began <= wait.began < life.ended}
    callers = {call.life.member for call in wait.event.calls if call.has_worked}
    return any(answers.is_stranger(record, member, wait) for member in running - callers)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
