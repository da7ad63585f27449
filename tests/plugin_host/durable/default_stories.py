"""Seeded stories of a plugin with default settings, on hosts that reboot, lose power and fill up.

.venv/bin/python -m tests.plugin_host.durable.default_stories FIRST LAST
"""

import sys
from typing import ClassVar

from tests.plugin_host.durable.stories import DurableStory
from tests.plugin_host.stories import at_most_once
from tests.plugin_host.stories.host_fleet import HostFleet
from tests.plugin_host.stories.story import main


class DefaultStory(DurableStory):
    sizes = range(1, 5)
    fleet_type = HostFleet
    coalesces = False
    steps: ClassVar = {
        **DurableStory.steps,
        "postpones": 0,  # the judges would take its second call for a repeat
        "stop": 5,
        "leave": 1,
        "reboot": 3,
        "power cut": 4,
        "power cut of all": 1,
        "full disk": 3,
        "burst": 3,
    }
    judges = (
        at_most_once.doubled_calls,
        at_most_once.misordered_calls,
        at_most_once.vanished_events,
        at_most_once.stale_calls,
        at_most_once.needless_listings,
    )

    def __init__(self, seed):
        super().__init__(seed)
        self.setup = self.setup._replace(
            durable=False,
            event_retries=0,
            has_snapshots=True,
            rejoins_after_leave=False,
            joining=self.rng.choice(["start_join", "retry_join"]),
        )

    def _take(self, step, member, rng):
        fleet, down_for = self.fleet, rng.choice([0.5, 3, 20, 60])
        if member not in fleet.serving:
            return
        match step:
            case "reboot":
                fleet.reboot(member, down_for=down_for)
            case "power cut":
                fleet.cut_power(rng.choice([member, *fleet.up]), rng, down_for=down_for)
            case "power cut of all":
                for each in fleet.up:
                    fleet.cut_power(each, rng, down_for=down_for + 20 * rng.random())
            case "full disk":
                fleet.fill_disk(member, rng.choice([3, 25, 90]))
            case "burst":
                for number in range(8):
                    fleet.sim.after(0.04 * number, self._send_from_all)
            case _:
                super()._take(step, member, rng)

    def _send_from_all(self):
        """Events that are sent at the same moment share their Lamport time."""
        for member in self.fleet.serving:
            self.fleet.send(member, "job", coalesces=False)

    def _come_to_rest(self):
        super()._come_to_rest()
        self.fleet.take_stock()


if __name__ == "__main__":
    sys.exit(main(DefaultStory, *map(int, sys.argv[1:])))
