"""`once` keeps its promise while faults overlap."""

import pytest

from tests.plugin_host.once.stories import Story

PAUSED_WITNESS = 217
FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in (*range(1, 13), PAUSED_WITNESS)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(13, 201)]


@pytest.mark.parametrize("seed", FIRST + FURTHER)
def test_no_call_is_lost_and_the_last_about_each_member_is_true(seed):
    story = Story(seed)
    counts = story.play()
    assert (counts["lost"], counts["false"]) == (0, 0), "\n".join(story.diary)
