"""The names that the last release's pages gave to users still exist. `record.py` recorded them."""

import json
import re

import pytest

from tests.releases.sources import LAST, ROOT
from tests.releases.surface import REMOVED, REQUIRES, surface


def breaks(released, current):
    for subject, facts in released.items():
        if subject not in current:
            owner = subject.rpartition(".")[0]
            if owner in current or owner not in released:
                yield f"{subject} is gone"
            continue
        for fact in sorted(set(facts) ^ current[subject]):
            if (fact in facts) != fact.startswith(REQUIRES):
                yield f"{subject}: {fact}"


@pytest.mark.slow
def test_nothing_that_the_pages_named_is_gone_or_changed():
    released = json.loads((ROOT / "tests/releases" / LAST / "surface.json").read_text())
    assert set(breaks(released, surface())) == REMOVED


@pytest.mark.parametrize("removed", sorted(REMOVED))
def test_each_removed_name_has_an_upgrade_step(removed):
    name = re.findall(r"[\w-]+", removed.removesuffix(" is gone"))[-1]
    assert name in (ROOT / "docs/upgrading.md").read_text()


def test_additions_are_no_break_unless_they_are_required():
    released = {"f": ["a", "requires a", "b"]}
    assert not list(breaks(released, {"f": {"a", "b", "c"}, "g": {"requires x"}}))
    changed = {"f": {"a", "requires c"}}
    assert list(breaks(released, changed)) == ["f: b", "f: requires c"]
    assert list(breaks(released, {})) == ["f is gone"]
