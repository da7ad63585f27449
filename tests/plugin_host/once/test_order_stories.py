"""With `once`, user events keep all invariants of delivery while faults overlap."""

import pytest

from tests.plugin_host.once.order_stories import OrderStory

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 7)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(7, 67)]
REPLAYED = pytest.param(110, marks=pytest.mark.slow)
"""A member returns with three rows for one event, which later ones have passed."""
LATE_RECEIPT = pytest.param(5118, marks=pytest.mark.slow)
"""The receipt of an event that has failed on a member reaches it after those of later events."""
MISSED_BACKLOG = pytest.param(5222, marks=pytest.mark.slow)
"""A member returns with failures, which an event in another member's backlog makes up for."""
REPLACED_WHILE_DOWN = pytest.param(6006, marks=pytest.mark.slow)
"""Only the member with a stored event knows that the newer one of its name coalesces."""
RESTORED_WITNESS = pytest.param(6054, marks=pytest.mark.slow)
"""An event fails on a member that has it from its mailbox alone, and then another one returns."""
EARLIER_CALL = pytest.param(10273, marks=pytest.mark.slow)
"""After a failure, a healed partition brings events that have run before that one was sent."""
FOUND = [
    REPLAYED,
    LATE_RECEIPT,
    MISSED_BACKLOG,
    REPLACED_WHILE_DOWN,
    RESTORED_WITNESS,
    EARLIER_CALL,
]


@pytest.mark.parametrize("seed", [*FIRST, *FURTHER, *FOUND])
def test_the_invariants_hold(seed):
    story = OrderStory(seed)
    assert story.play() == [], story.diary
