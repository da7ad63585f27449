"""Neither `event -wait` for chosen members nor `outcome` reports a false success amid faults."""

import pytest

from serfd.features.status.overview.audience import Audience
from tests.features.status.overview.choice_stories import ChosenWaitStory

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(4, 40)]
UNKNOWN_TAGS = pytest.param(2080, marks=pytest.mark.slow)
"""The sender has restarted, and knows only the name of a chosen member that has just left."""


@pytest.mark.parametrize("seed", [*FIRST, *FURTHER, UNKNOWN_TAGS])
def test_the_invariants_hold(seed):
    story = ChosenWaitStory(seed)
    assert story.play() == [], story.diary


@pytest.mark.slow
def test_the_judge_notices_a_chosen_member_that_is_left_out(monkeypatch):
    attendance = Audience.attendance
    monkeypatch.setattr(Audience, "attendance", lambda self: attendance(self)._replace(down=set()))
    violations = (violation for seed in range(1, 30) for violation in ChosenWaitStory(seed).play())
    assert "false_successes" in (violation.judge for violation in violations)
