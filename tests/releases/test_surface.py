"""The surface of each release may only grow. `record.py` wrote the records."""

import json

import pytest

from tests.releases.surface import REQUIRES, surface

SUPERSEDED = {
    "serfd.hooks.Agent.run: env=None",  # the default is {}, which means the same
    "setting plugins.script: timeout=60.0",
}
"""Facts of 0.1.0 that 0.2.0 contradicts (docs/upgrading-older.md)."""
CORRECTED = {
    "setting plugins.webhook: text_max=2000",  # it cut the posts of templates from before 0.6.0
}
"""Facts of 0.6.0 that harmed users."""
NEVER_EXISTED = {
    "serfd.client.Client: .atexit",
    "serfd.hooks.Owners: .minds_maintenance",
    "serfd.hooks.InStep: .subject",
    "serfd.hooks.InStep: .can_change",
    "serfd.hooks.InStep: .is_unlisted",
}
"""The records before 0.9.0 have these, which the constructors assigned to other objects."""


def breaks(released, current):
    for subject, facts in released.items():
        if subject not in current:
            yield f"{subject} is gone"
            continue
        for fact in sorted(set(facts) ^ current[subject]):
            if (fact in facts) != fact.startswith(REQUIRES):
                yield f"{subject}: {fact}"


@pytest.mark.slow
def test_nothing_that_was_released_is_gone_or_changed(release):
    found = set(breaks(json.loads((release / "surface.json").read_text()), surface()))
    found -= NEVER_EXISTED
    assert found == {"0.1.0": SUPERSEDED, "0.6.0": CORRECTED}.get(release.name, set())


def test_additions_are_no_break_unless_they_are_required():
    released = {"f": ["a", "requires a", "b=1"]}
    assert not list(breaks(released, {"f": {"a", "a=0", "b=1", "c=2"}, "g": {"requires x"}}))
    changed = {"f": {"a", "b=2", "requires c"}}
    assert list(breaks(released, changed)) == ["f: b=1", "f: requires c"]
    assert list(breaks(released, {})) == ["f is gone"]
