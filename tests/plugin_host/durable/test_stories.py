"""A durable plugin gets every accepted event while faults overlap."""

import pytest

from tests.plugin_host.durable.stories import DurableStory

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 7)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(7, 67)]


@pytest.mark.parametrize("seed", FIRST + FURTHER)
def test_the_invariants_hold(seed):
    story = DurableStory(seed)
    assert story.play() == [], story.diary
