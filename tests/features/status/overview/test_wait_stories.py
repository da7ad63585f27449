"""`serfctl event -wait` reports no false success while faults overlap."""

import pytest

from serfd.agent.event_outcomes import OutcomeState
from serfd.features.status.overview import outcome_tally
from tests.features.status.overview.wait_stories import WaitStory

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(6, 60)]
UNSEEN_LEAVE = pytest.param(5241, marks=pytest.mark.slow)
"""The sender is down while another member leaves, and then does not list that member."""


@pytest.mark.parametrize("seed", [*FIRST, *FURTHER, UNSEEN_LEAVE])
def test_the_invariant_holds(seed):
    story = WaitStory(seed)
    assert story.play() == [], story.diary


@pytest.mark.slow
@pytest.mark.parametrize("state", [OutcomeState.DOWN, OutcomeState.UNKNOWN])
def test_the_judge_notices_a_doubt_that_is_taken_for_a_success(monkeypatch, state):
    monkeypatch.setattr(outcome_tally, "_GOOD", outcome_tally._GOOD | {state})
    violations = (violation for seed in range(1, 30) for violation in WaitStory(seed).play())
    assert "false_successes" in (violation.judge for violation in violations)
