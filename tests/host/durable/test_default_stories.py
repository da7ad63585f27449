"""With default settings, an event starts at most once, in order, and ends or is listed."""

import pytest

from serfd.agent import last_run
from tests.host.durable.default_stories import DefaultStory

FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2, 3, 4, 11, 85, 1291)]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(12, 72)]


@pytest.mark.parametrize("seed", FIRST + FURTHER)
def test_the_invariants_hold(seed):
    story = DefaultStory(seed)
    assert story.play() == [], story.diary


FAULTS = {
    "doubled_calls": ("serfd.host.journals.may_run", lambda *_: True),
    "vanished_events": ("serfd.host.journals.list_left_over", lambda *_: 0),
    "stale_calls": ("serfd.testing.virtual_machine.Boot", lambda _, up: last_run.Boot("b", up)),
    "needless_listings": ("serfd.serf.serf_layer.SerfLayer.resume", lambda *_, **__: None),
    "misordered_calls": ("serfd.serf.event_order.EventOrder._is_due", lambda *_: True),
}


@pytest.mark.series
@pytest.mark.parametrize("judge", FAULTS)
def test_each_judge_finds_a_planted_fault(judge, monkeypatch):
    monkeypatch.setattr(*FAULTS[judge])
    found = (violation.judge for seed in range(1, 60) for violation in DefaultStory(seed).play())
    assert judge in found
