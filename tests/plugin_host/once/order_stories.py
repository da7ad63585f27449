"""Seeded stories of user events with `once`, durable or not, judged by all invariants.

.venv/bin/python -m tests.plugin_host.once.order_stories FIRST LAST
"""

import sys
from typing import ClassVar

from tests.plugin_host.stories import failures, hold_ups, in_order, kept, silence
from tests.plugin_host.stories.story import Story, main


class OrderStory(Story):
    once = True
    sizes = range(2, 6)
    steps: ClassVar = {
        "stop": 4,
        "leave": 2,
        "kill": 4,
        "stop all": 1,
        "kill all": 1,
        "reload": 2,
        "add": 2,
        "cut": 2,
        "loss": 2,
        "fails": 3,
        "hangs": 2,
        "crawls": 2,
        "postpones": 2,
        "cannot start": 2,
    }
    judges = (
        kept.lost_events,
        in_order.overlapping_calls,
        in_order.overtaken_events,
        in_order.passed_events,
        in_order.replaced_events,
        silence.silent_waits,
        silence.unlisted_failures,
        silence.uncounted_losses,
        silence.silent_stops,
        silence.false_alarms,
        failures.needless_alerts,
        failures.hidden_failures,
        hold_ups.idle_members,
        hold_ups.hanging_members,
        hold_ups.endless_waits,
    )


if __name__ == "__main__":
    sys.exit(main(OrderStory, *map(int, sys.argv[1:])))
