"""Retries and skips break no invariant of delivery while faults overlap."""

import pytest

from serfd.plugin_host.dead_letters.delivery_view import DeliveryView
from serfd.plugin_host.once.ledger import Ledger
from tests.plugin_host.dead_letters.stories import STORIES

KILLED = 21
"""Both members are killed before their snapshots have the events that they have stored."""
JOINED = 1000
"""A member that knows no other joins between its claim and its call."""
CANNOT_START = 6192
"""With `once`, a plugin cannot start while an event waits for its repeat, and the others go on."""
REPLAYED = 6268
"""Without `once`, a replay queues events again that then fail for the first time."""
RESTARTED_TWICE = 6067
"""With `once`, a member restarts again while the replay of one of its failed events waits."""
REPAIRED = 11015
"""Without `once`, several replays of a failed event wait, and the first of them succeeds."""
QUEUED_TWICE = 11112
"""Without `once`, a stored event fails, and its replay then succeeds after an older one's."""
SKIPPED_AROUND = 11069
"""With `once`, an operator skips the first and the last event that wait at a lagging member."""
LAGGING = 12007
"""With `once`, a member is stuck at a failing job while the others handle a newer deploy."""
FOUND = KILLED, JOINED, CANNOT_START, REPLAYED, RESTARTED_TWICE, REPAIRED, QUEUED_TWICE
SEEDS = 1, 2, 3, 4, *FOUND, SKIPPED_AROUND, LAGGING
FIRST = [pytest.param(seed, marks=pytest.mark.slow) for seed in SEEDS]
FURTHER = [pytest.param(seed, marks=pytest.mark.series) for seed in range(5, 35) if seed != KILLED]


@pytest.mark.parametrize("seed", FIRST + FURTHER)
@pytest.mark.parametrize("kind", STORIES)
def test_the_invariants_hold(kind, seed):
    story = STORIES[kind](seed)
    assert story.play() == [], story.diary


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "owner", "method", "judge"),
    [
        ("once", Ledger, "skip", "skipped_calls"),
        ("durable", DeliveryView, "why_outdated", "undone_events"),
    ],
)
def test_a_judge_notices_a_broken_rule(monkeypatch, kind, owner, method, judge):
    monkeypatch.setattr(owner, method, lambda *_: "")
    assert judge in (it.judge for seed in range(1, 9) for it in STORIES[kind](seed).play())
