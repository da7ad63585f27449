"""The stories of `wait_stories.py`, with choices, changing roles and look-ups of earlier events.

.venv/bin/python -m tests.features.status.overview.choice_stories FIRST LAST
"""

import sys

from tests.features.status.overview.wait_stories import TIMEOUT_MAX, WaitStory, main
from tests.plugin_host.stories import chosen


class ChosenWaitStory(WaitStory):
    sizes = range(3, 6)
    steps = WaitStory.steps | {"retag": 6}
    fleet_type = chosen.RoleFleet
    judges = (chosen.unchosen_calls, *WaitStory.judges)

    def _send(self, favorite, rng):
        fleet = self.fleet
        if not fleet.serving:
            return
        member, timeout = rng.choice(fleet.serving), rng.choice([3, 30, TIMEOUT_MAX])
        if rng.random() < 0.3:
            fleet.look_up(member, rng.choice(self.record.events[-6:]), timeout=timeout)
            return
        name, choice = rng.choice(["deploy", "job", "job"]), fleet.draw_choice(rng)
        coalesces = name != "job"
        wait = fleet.send_and_wait(
            member, name, coalesces=coalesces, timeout=timeout, choice=choice
        )
        if rng.random() < 0.1:
            rng.choice([fleet.hooks.poisoned, fleet.hooks.flaky]).add(wait.event)

    def _take(self, step, member, rng):
        if step == "retag" and member in self.fleet.serving:
            self.fleet.retag(member, rng.choice(chosen.ROLES))
        super()._take(step, member, rng)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:]), recipe=ChosenWaitStory))
