"""With `once`, user events keep all invariants of delivery while faults overlap."""

import pytest

from tests.plugin_host.once.order_stories import OrderStory

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 7)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(7, 67)]
REPLAYED = pytest.param(110, marks=pytest.mark.slow)
"""A member returns with three rows for one event, which later ones have passed."""


@pytest.mark.parametrize("seed", [*FIRST, *FURTHER, REPLAYED])
def test_the_invariants_hold(seed):
    story = OrderStory(seed)
    assert story.play() == [], story.diary
