"""A stored plan means what the drawn one meant."""

import pytest

from tests.sweep import plan_files
from tests.sweep.plan import Plan


def test_a_plan_is_read_as_it_was_written(tmp_path):
    for seed in range(1, 40):
        drawn = Plan.drawn(seed)
        (tmp_path / "plan.toml").write_text(plan_files.as_text(drawn))
        stored = plan_files.read(tmp_path / "plan.toml")
        assert {**vars(stored), "steps": []} == {**vars(drawn), "steps": []}
        assert list(flat(stored)) == pytest.approx(list(flat(drawn)), abs=1e-4)


def flat(plan):
    for step in sorted(plan.steps, key=lambda step: step.at):
        if isinstance(step, tuple):
            yield from (step.at, step.method, *step.arguments)
        else:
            yield from (step.at, step.kind, *step.who, step.lasts, step.much)
