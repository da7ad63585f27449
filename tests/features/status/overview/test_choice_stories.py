"""Neither `event -wait` for chosen members nor `outcome` reports a false success amid faults."""

import pytest

from serfd.features.status.overview.audience import Audience
from tests.features.status.overview.choice_stories import ChosenWaitStory
from tests.plugin_host.stories import answers
from tests.plugin_host.stories.record import EVERYBODY, Choice

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(4, 40)]
UNKNOWN_TAGS = pytest.param(2080, marks=pytest.mark.slow)
"""The sender has restarted, and knows only the name of a chosen member that has just left."""
SUPERSEDED = pytest.param(350014, marks=pytest.mark.slow)
"""With `once`, the only chosen member restarts while a newer event for everybody succeeds."""
MISSED = pytest.param(12298, marks=pytest.mark.slow)
"""A chosen member restarts without a snapshot, and a healed partition then brings the event."""


@pytest.mark.parametrize("seed", [*FIRST, *FURTHER, UNKNOWN_TAGS, SUPERSEDED, MISSED])
def test_the_invariants_hold(seed):
    story = ChosenWaitStory(seed)
    assert story.play() == [], story.diary


@pytest.mark.slow
def test_the_judge_notices_a_chosen_member_that_is_left_out(monkeypatch):
    attendance = Audience.attendance
    monkeypatch.setattr(Audience, "attendance", lambda self: attendance(self)._replace(down=set()))
    violations = (violation for seed in range(1, 30) for violation in ChosenWaitStory(seed).play())
    assert "false_successes" in (violation.judge for violation in violations)


@pytest.mark.slow
def test_the_judge_notices_an_event_that_gives_way_to_a_newer_one_for_other_members():
    story = ChosenWaitStory(*SUPERSEDED.values)
    assert story.play() == []
    for event in story.record.events:
        if event.choice == EVERYBODY:
            event.choice = Choice(nodes=("n4",))
    assert list(answers.false_failures(story.record))
