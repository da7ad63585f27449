"""The stories of `order_stories.py`, with most events for chosen members.

.venv/bin/python -m tests.plugin_host.once.choice_stories FIRST LAST
"""

import sys

from tests.plugin_host.once.order_stories import OrderStory
from tests.plugin_host.stories import chosen
from tests.plugin_host.stories.story import main


class ChosenOrderStory(OrderStory):
    sizes = range(3, 6)
    fleet_type = chosen.RoleFleet
    judges = (chosen.unchosen_calls, *OrderStory.judges)

    def _send(self, favorite, rng):
        fleet = self.fleet
        if not fleet.serving:
            return
        name = rng.choice(["deploy", "deploy", "flush", "job", "job"])
        member, choice = rng.choice(fleet.serving), fleet.draw_choice(rng)
        event = fleet.send(member, name, coalesces=name != "job", choice=choice)
        if rng.random() < 0.12:
            rng.choice([fleet.hooks.poisoned, fleet.hooks.flaky]).add(event)


if __name__ == "__main__":
    sys.exit(main(ChosenOrderStory, *map(int, sys.argv[1:])))
