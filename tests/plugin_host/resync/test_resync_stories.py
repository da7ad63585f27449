"""Whatever happens, a plugin with `resync_members` ends up with the live members."""

import pytest

from serfd.plugin_host.resync.record import ResyncRecord, place_of
from tests.plugin_host.resync.resync_stories import Step, Story, draw, explained, play

SECOND_ROLE = 2
"""The seed of a story that ends wrong, by a limit that `docs/spec/resync.md` states."""
STORED_UPDATE = 350010, 350037
"""A restarted plugin gets a stored update, and then the join with newer tags."""
SEEDS = [
    *(pytest.param(seed, marks=pytest.mark.slow) for seed in STORED_UPDATE),
    *(seed for seed in range(1, 5) if seed != SECOND_ROLE),
    *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(5, 25)),
    *(pytest.param(seed, marks=pytest.mark.series) for seed in range(25, 501)),
]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_story_ends_right(seed):
    story = draw(seed)
    assert not play(story).fault, explained(story)


@pytest.mark.slow
def test_a_list_that_only_renames_gets_a_member_whose_first_role_changes_at_once():
    assert not play(draw(SECOND_ROLE)).fault


@pytest.mark.slow
def test_a_story_that_ends_wrong_is_shrunk_and_told(monkeypatch):
    def forget_the_others(record, state):
        del record.states(place_of(state.member))[:-1]
        return True

    monkeypatch.setattr(ResyncRecord, "remove", forget_the_others)
    actions = "set_role", "set_load", "break_database", "set_role", "repair_database", "set_load"
    steps = [Step(action, "n3", number, 0.5) for number, action in enumerate(actions)]
    story = Story(1, "names in roles", frozenset({"durable"}), tuple(steps))
    assert explained(story).splitlines() == [
        "seed 1: names in roles",
        "  the database refuses; 0.5 s pass",
        "  n3 gets role=d; 0.5 s pass",
        "  n3 gets load=5; 0.5 s pass",
        "  In the end, the list has [('n3', '')] and lacks [('n3', 'd')].",
    ]
