"""With `once`, events for chosen members keep the invariants of delivery while faults overlap."""

import pytest

from serfd.protocol.serf.event_filter import EventFilter
from tests.plugin_host.once.choice_stories import ChosenOrderStory

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(4, 40)]
CHAIN = pytest.param(2018, marks=pytest.mark.slow)
"""A member waits for one that was not chosen for its event, and that waits for a third."""
EARLIER_CALL = pytest.param(6233, marks=pytest.mark.slow)
"""A job waits for its member, and a healed partition brings one that has run before it was sent."""
POSTPONED_ONCE = pytest.param(6275, marks=pytest.mark.slow)
"""A member postpones an event and then fails at it, so its later events keep their turn."""
LISTED = pytest.param(12122, marks=pytest.mark.slow)
"""An event's only chosen member lists it as replaced, and leaves later."""


@pytest.mark.parametrize("seed", [*FIRST, *FURTHER, CHAIN, EARLIER_CALL, POSTPONED_ONCE, LISTED])
def test_the_invariants_hold(seed):
    story = ChosenOrderStory(seed)
    assert story.play() == [], story.diary


@pytest.mark.slow
def test_the_judge_notices_a_call_by_a_member_that_was_not_chosen(monkeypatch):
    monkeypatch.setattr(EventFilter, "admits", lambda *_: True)
    violations = (violation for seed in range(1, 9) for violation in ChosenOrderStory(seed).play())
    assert "unchosen_calls" in (violation.judge for violation in violations)
