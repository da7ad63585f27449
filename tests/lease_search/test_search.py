"""The shallow search, and the proof that it can fail: each rule's removal has a counterexample."""

import pytest

from tests.lease_search.__main__ import RULES, without
from tests.lease_search.fingerprint import LEASE_FIELDS
from tests.lease_search.search import STARTS, Counterexample, load, replay, search, steady
from tests.lease_search.world import Violation


@pytest.fixture(scope="module")
def code():
    return load()


@pytest.mark.slow
@pytest.mark.parametrize("start", STARTS)
def test_no_single_fault_breaks_a_property(code, start):
    assert search(code, start, faults=1) > 500


def test_the_search_prints_a_script_that_repeats_what_it_has_found():
    broken = without("a-lease-expires")
    with pytest.raises(Counterexample) as found:
        search(broken, "steady", faults=1)
    with pytest.raises(Violation) as again:
        replay(broken, "steady", found.value.script)
    assert str(again.value) == found.value.violation


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES)
def test_a_property_is_broken_without_each_rule_and_holds_with_it(code, name):
    rule = RULES[name]
    replay(code, rule["start"], rule["script"])
    with pytest.raises(Violation, match=rule["breaks"]):
        replay(without(name), rule["start"], rule["script"])


def test_states_are_told_apart_by_all_that_a_lease_knows(code):
    assert set(vars(steady(code).nodes["n1"].lease)) == LEASE_FIELDS
