"""Seeded stories of a durable plugin without `once`, on one member or on several.

.venv/bin/python -m tests.plugin_host.durable.stories FIRST LAST
"""

import sys
from typing import ClassVar

from tests.plugin_host.stories import failures, hold_ups, in_order, kept, silence
from tests.plugin_host.stories.story import Story, main


class DurableStory(Story):
    once = False
    sizes = range(1, 4)
    steps: ClassVar = {
        "stop": 6,
        "leave": 3,
        "kill": 6,
        "stop all": 1,
        "kill all": 1,
        "reload": 3,
        "add": 1,
        "cut": 1,
        "loss": 1,
        "fails": 1,
        "hangs": 1,
        "crawls": 1,
        "postpones": 1,
        "cannot start": 1,
    }
    judges = (
        kept.lost_events,
        in_order.replaced_events_at_the_end,
        silence.false_alarms,
        failures.needless_alerts,
        failures.hidden_failures,
        hold_ups.endless_waits,
    )


if __name__ == "__main__":
    sys.exit(main(DurableStory, *map(int, sys.argv[1:])))
