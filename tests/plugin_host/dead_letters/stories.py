"""Seeded stories in which an operator retries and skips events while other faults overlap.

.venv/bin/python -m tests.plugin_host.dead_letters.stories once|durable FIRST LAST
"""

import sys
from random import Random

from tests.plugin_host.durable.stories import DurableStory
from tests.plugin_host.once.order_stories import OrderStory
from tests.plugin_host.stories import operators
from tests.plugin_host.stories.story import main

STEPS = {"bad deploys": 14}
JUDGES = (operators.skipped_calls, operators.undone_events)


class WithOperator:
    def _take(self, step, member, rng):
        """After each step, the operator acts a few times on whatever is listed."""
        fleet = self.fleet
        super()._take(step, member, rng)
        if step == "bad deploys" and member in fleet.serving:
            name = rng.choice(["deploy", "job", "job"])
            for _ in range(rng.randint(1, 3)):
                fleet.hooks.poisoned.add(fleet.send(member, name, coalesces=name != "job"))
        for action in ("skip", "retry", "retry", "retry"):
            fleet.sim.after(
                rng.uniform(0, rng.choice([5, 40])), self._act, action, Random(rng.random())
            )

    def _act(self, action, rng):
        fleet = self.fleet
        member = rng.choice(fleet.serving or [None])
        states = {"failed"} if action == "retry" else {"failed", "waiting", "running"}
        if member and (rows := [it for it in fleet.deliveries(member) if it["state"] in states]):
            row = rng.choice(rows)
            if action == "retry" and rng.random() < 0.8 and self._has_failed_everywhere(row):
                fleet.hooks.poisoned.discard(fleet.record.events[int(row["payload"])])
            fleet.change_delivery(member, action, row)

    def _has_failed_everywhere(self, row):
        """If an event were mended sooner, the members that have tried it would seem broken."""
        rows = (it for member in self.fleet.serving for it in self.fleet.deliveries(member))
        return all(
            it["state"] not in ("waiting", "running") for it in rows if it["id"] == row["id"]
        )


class OnceWithOperator(WithOperator, OrderStory):
    steps = OrderStory.steps | STEPS
    judges = OrderStory.judges + JUDGES


class DurableWithOperator(WithOperator, DurableStory):
    steps = DurableStory.steps | STEPS
    judges = DurableStory.judges + JUDGES


STORIES = {"once": OnceWithOperator, "durable": DurableWithOperator}

if __name__ == "__main__":
    sys.exit(main(STORIES[sys.argv[1]], *map(int, sys.argv[2:])))
